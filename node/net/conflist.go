package net

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"path/filepath"
	"syscall"

	"github.com/mootkube/moot/node/atomicfile"
)

// The CNI names of the network and its plugin, and the CNI version.
const (
	networkName = "moot"
	pluginType  = "moot"
	cniVersion  = "1.1.0"
	// oldCNIVersion works with all container runtimes. containerd before 2.0 accepts no later
	// version.
	oldCNIVersion = "1.0.0"
)

// conflist is a CNI network configuration list with the one plugin "moot",
// whose own documentation is in node/shim/cni.
type conflist struct {
	CNIVersion string   `json:"cniVersion"`
	Name       string   `json:"name"`
	Plugins    []plugin `json:"plugins"`
}

type plugin struct {
	Type         string          `json:"type"`
	Subnets      []string        `json:"subnets"`
	MTU          int             `json:"mtu,omitempty"`
	Masquerade   bool            `json:"masquerade"`
	ClusterCIDRs []string        `json:"clusterCIDRs"`
	DataDir      string          `json:"dataDir"`
	PolicySocket string          `json:"policySocket,omitempty"`
	Capabilities map[string]bool `json:"capabilities"`
}

// buildConflist renders the plugin's configuration for a node that has the pod
// networks podCIDRs.
func buildConflist(version string, podCIDRs, cluster []netip.Prefix, mtu int, dataDir, policySocket string) ([]byte, error) {
	p := plugin{
		Type:         pluginType,
		MTU:          mtu,
		Masquerade:   true,
		DataDir:      dataDir,
		PolicySocket: policySocket,
		Capabilities: map[string]bool{"portMappings": true, "bandwidth": true},
	}
	for _, cidr := range podCIDRs {
		p.Subnets = append(p.Subnets, cidr.String())
	}
	for _, cidr := range cluster {
		p.ClusterCIDRs = append(p.ClusterCIDRs, cidr.String())
	}
	raw, err := json.MarshalIndent(conflist{CNIVersion: version, Name: networkName, Plugins: []plugin{p}}, "", "  ")
	if err != nil {
		return nil, fmt.Errorf("encode CNI configuration: %w", err)
	}
	return append(raw, '\n'), nil
}

// replaceFile replaces path atomically. It skips the write if the content is the same, because the
// container runtime reloads on every write.
func replaceFile(path string, data []byte) error {
	have, err := os.ReadFile(path)
	if err == nil && bytes.Equal(have, data) {
		return nil
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	dir := filepath.Dir(path)
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	// The runtime watches the directory. It reloads when a file there is written or renamed, and
	// logs an error if there is nothing to load. So write the content elsewhere, and do the last
	// rename within the directory.
	hidden := filepath.Join(dir, ".moot-cni")
	err = atomicfile.CopyVia(filepath.Dir(dir), hidden, bytes.NewReader(data), 0o644)
	if errors.Is(err, syscall.EXDEV) {
		err = atomicfile.Write(hidden, data, 0o644)
	}
	if err == nil {
		err = os.Rename(hidden, path)
	}
	return err
}
