package cni

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"

	"github.com/containernetworking/cni/pkg/skel"
	"github.com/containernetworking/cni/pkg/types"
	current "github.com/containernetworking/cni/pkg/types/100"
	"github.com/containernetworking/cni/pkg/version"
	"github.com/containernetworking/plugins/pkg/ip"
	"github.com/containernetworking/plugins/pkg/ns"

	"github.com/mootkube/moot/node/net/host"
)

// add connects a sandbox. On failure it undoes all earlier steps.
func add(args *skel.CmdArgs) (err error) {
	n, err := parse(args.StdinData)
	if err != nil {
		return err
	}
	netns, err := ns.GetNS(args.Netns)
	if err != nil {
		return fmt.Errorf("open network namespace: %w", err)
	}
	defer func() { _ = netns.Close() }()

	ips, err := n.allocate(args.ContainerID, args.IfName)
	if err != nil {
		return err
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, n.disconnect(args.ContainerID, args.IfName, args.Netns))
		}
	}()
	result := &current.Result{CNIVersion: current.ImplementedSpecVersion, IPs: ips}
	for _, subnet := range n.subnets {
		if err := host.Forward(subnet.Addr().Is6()); err != nil {
			return err
		}
	}
	if n.masquerade { // before the pod can send anything
		if err := host.Masquerade(n.subnets, n.cluster); err != nil {
			return err
		}
	}
	if err := n.connect(netns, args.ContainerID, args.IfName, result); err != nil {
		return err
	}
	pod := n.pod(args.ContainerID, args.IfName, ips)
	if err := n.awaitPolicies(args, pod); err != nil {
		return err
	}
	if _, err := host.OpenPorts(pod); err != nil {
		return err
	}
	return types.PrintResult(result, n.version)
}

// podArgs are the CNI arguments that identify a sandbox's pod.
type podArgs struct {
	types.CommonArgs
	K8S_POD_NAMESPACE, K8S_POD_NAME, K8S_POD_UID types.UnmarshallableString
}

// awaitPolicies blocks until the pod's NetworkPolicies are enforced. A sandbox without a pod has
// none.
func (n *network) awaitPolicies(args *skel.CmdArgs, pod host.Pod) error {
	if n.policies == "" {
		return nil
	}
	of := podArgs{CommonArgs: types.CommonArgs{IgnoreUnknown: true}}
	if err := types.LoadArgs(args.Args, &of); err != nil {
		return fmt.Errorf("read the sandbox's pod from CNI_ARGS: %w", err)
	}
	if of.K8S_POD_NAME == "" {
		return nil
	}
	ask := host.NewPod{
		Namespace: string(of.K8S_POD_NAMESPACE), Name: string(of.K8S_POD_NAME), UID: string(of.K8S_POD_UID), Interface: pod.Interface,
	}
	for _, a := range pod.Addresses {
		ask.Addresses = append(ask.Addresses, a.IP)
	}
	return host.AwaitPolicies(n.policies, ask)
}

// pod describes a sandbox for its host port rules.
func (n *network) pod(containerID, ifName string, ips []*current.IPConfig) host.Pod {
	p := host.Pod{Container: containerID, Interface: host.InterfaceName(containerID, ifName), Ports: n.ports}
	for _, c := range ips {
		ip, _ := netip.AddrFromSlice(c.Address.IP)
		gateway, _ := netip.AddrFromSlice(c.Gateway)
		p.Addresses = append(p.Addresses, host.PodAddress{IP: ip.Unmap(), Gateway: gateway.Unmap()})
	}
	return p
}

// del disconnects a sandbox. Parts that are already gone are not an error.
func del(args *skel.CmdArgs) error {
	n, err := parse(args.StdinData)
	if err != nil {
		return err
	}
	return n.disconnect(args.ContainerID, args.IfName, args.Netns)
}

func (n *network) disconnect(containerID, ifName, netnsPath string) error {
	var errs []error
	if netnsPath != "" {
		errs = append(errs, removeLink(netnsPath, ifName))
	}
	// This also works if the namespace can no longer be entered.
	errs = append(errs, removeHostLink(containerID, ifName))
	errs = append(errs, host.ClosePorts(func(id string) bool { return id == containerID }))
	// Release the address last: it must not be reused while anything refers to it.
	if err := errors.Join(errs...); err != nil {
		return err
	}
	return n.release(containerID, ifName)
}

func removeLink(netnsPath, ifName string) error {
	err := ns.WithNetNSPath(netnsPath, func(ns.NetNS) error {
		err := ip.DelLinkByName(ifName)
		if errors.Is(err, ip.ErrLinkNotFound) {
			return nil
		}
		return err
	})
	if _, gone := errors.AsType[ns.NSPathNotExistErr](err); gone {
		return nil
	}
	if _, notNS := errors.AsType[ns.NSPathNotNSErr](err); notNS {
		return nil // an empty mount point: the namespace was lost in a reboot
	}
	if err != nil {
		return fmt.Errorf("remove link: %w", err)
	}
	return nil
}

func removeHostLink(containerID, ifName string) error {
	if err := ip.DelLinkByName(host.InterfaceName(containerID, ifName)); err != nil && !errors.Is(err, ip.ErrLinkNotFound) {
		return fmt.Errorf("remove link: %w", err)
	}
	return nil
}

// check compares a sandbox with the result of add.
func check(args *skel.CmdArgs) error {
	n, err := parse(args.StdinData)
	if err != nil {
		return err
	}
	if err := version.ParsePrevResult(n.prev); err != nil {
		return fmt.Errorf("parse previous result: %w", err)
	}
	if n.prev.PrevResult == nil {
		return errors.New("check network: no previous result")
	}
	result, err := current.NewResultFromResult(n.prev.PrevResult)
	if err != nil {
		return fmt.Errorf("convert previous result: %w", err)
	}
	if err := ns.WithNetNSPath(args.Netns, func(ns.NetNS) error {
		return checkPod(args.IfName, result.IPs)
	}); err != nil {
		return err
	}
	return n.checkHost(args.ContainerID, args.IfName, result)
}

// collect frees all resources that belong to no valid attachment.
func collect(args *skel.CmdArgs) error {
	n, err := parse(args.StdinData)
	if err != nil {
		return err
	}
	held, err := n.attachments()
	if err != nil {
		return err
	}
	valid := func(id string) bool {
		return slices.ContainsFunc(n.valid, func(a types.GCAttachment) bool { return a.ContainerID == id })
	}
	if err := host.ClosePorts(func(id string) bool { return !valid(id) }); err != nil {
		return err // do not free an address that a rule still refers to
	}
	var errs []error
	for _, a := range held {
		if valid(a.ContainerID) {
			continue
		}
		if err := removeHostLink(a.ContainerID, a.IfName); err != nil {
			errs = append(errs, err)
			continue
		}
		errs = append(errs, n.release(a.ContainerID, a.IfName))
	}
	return errors.Join(errs...)
}

// status returns an error if add cannot succeed.
func status(args *skel.CmdArgs) error {
	n, err := parse(args.StdinData)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(n.dataDir, 0o755); err != nil {
		return types.NewError(50, "address store is not writable", err.Error())
	}
	return nil
}
