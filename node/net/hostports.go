package net

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"

	"github.com/containernetworking/cni/libcni"
	current "github.com/containernetworking/cni/pkg/types/100"

	"github.com/mootkube/moot/node/net/host"
)

// restorePorts restores the host port rules of this node's pods if another program removed them. It
// reads the port mappings and pod addresses from the container runtime's CNI cache, so it works for
// pods from any version of the plugin.
func (a *Agent) restorePorts() error {
	pods, unread := podsWithPorts(a.cfg.CNICacheDir)
	opened, err := host.OpenPorts(pods...)
	if len(opened) > 0 {
		a.cfg.Log.Info("opened host ports again, another program had removed their firewall rules", "pods", len(opened))
	}
	return errors.Join(unread, err)
}

// podsWithPorts reads the pods with host ports from the CNI cache.
func podsWithPorts(cacheDir string) ([]host.Pod, error) {
	cache := libcni.NewCNIConfigWithCacheDir(nil, cacheDir, nil)
	attached, err := cache.GetCachedAttachments("")
	if err != nil {
		return nil, fmt.Errorf("read the container runtime's CNI cache: %w", err)
	}
	var pods []host.Pod
	var errs []error
	for _, at := range attached {
		asked, mapped := at.CapabilityArgs["portMappings"]
		if at.Network != networkName || !mapped {
			continue
		}
		p := host.Pod{Container: at.ContainerID, Interface: host.InterfaceName(at.ContainerID, at.IfName)}
		if !host.InterfaceExists(p.Interface) {
			continue // cache entries survive a power cut
		}
		err := remarshal(asked, &p.Ports)
		for _, m := range p.Ports {
			err = errors.Join(err, m.Validate())
		}
		if err == nil {
			p.Addresses, err = addressesOf(cache, at)
		}
		if err != nil {
			errs = append(errs, fmt.Errorf("read host ports of container %s: %w", at.ContainerID, err))
			continue
		}
		pods = append(pods, p)
	}
	return pods, errors.Join(errs...)
}

func addressesOf(cache *libcni.CNIConfig, at *libcni.NetworkAttachment) ([]host.PodAddress, error) {
	cached, err := cache.GetNetworkListCachedResult(
		&libcni.NetworkConfigList{Name: at.Network, CNIVersion: cniVersion},
		&libcni.RuntimeConf{ContainerID: at.ContainerID, IfName: at.IfName})
	if err != nil || cached == nil { // nil when the pod was disconnected meanwhile
		return nil, err
	}
	result, err := current.NewResultFromResult(cached)
	if err != nil {
		return nil, err
	}
	var addresses []host.PodAddress
	for _, c := range result.IPs {
		ip, ok := netip.AddrFromSlice(c.Address.IP)
		gateway, has := netip.AddrFromSlice(c.Gateway)
		if !ok || !has {
			return nil, fmt.Errorf("invalid address %s or gateway %s", c.Address.IP, c.Gateway)
		}
		addresses = append(addresses, host.PodAddress{IP: ip.Unmap(), Gateway: gateway.Unmap()})
	}
	return addresses, nil
}

func remarshal(from, to any) error {
	data, err := json.Marshal(from)
	if err != nil {
		return err
	}
	return json.Unmarshal(data, to)
}
