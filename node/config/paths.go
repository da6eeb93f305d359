package config

import (
	"path/filepath"
	"strings"

	"github.com/mootkube/moot/node/datadir"
	"github.com/mootkube/moot/node/runtime"
)

// KubeconfigPath is where the administrator's kubeconfig is written, mode 0600.
func (c *Config) KubeconfigPath() string { return filepath.Join(c.DataDir, "kubeconfig") }

// StatusSocket is where a running node answers `moot status`.
func (c *Config) StatusSocket() string { return filepath.Join(c.StateDir, "moot.sock") }

// RuntimeSocket is the container runtime's socket, or a link to it if the runtime is external.
func (c *Config) RuntimeSocket() string { return filepath.Join(c.StateDir, "containerd.sock") }

// CNIConfDir is where the container runtime finds the pod network's configuration.
func (c *Config) CNIConfDir() string { return filepath.Join(c.DataDir, "cni") }

// EtcdSocket is where the store serves the etcd API.
func (c *Config) EtcdSocket() string { return filepath.Join(c.StateDir, "etcd.sock") }

// nodeIPFile stores the addresses of the last start.
func (c *Config) nodeIPFile() string { return filepath.Join(c.DataDir, "node-ip") }

// PKIDir holds the keys and certificates.
func (c *Config) PKIDir() string { return datadir.PKI(c.DataDir) }

// StoreDir holds the replica.
func (c *Config) StoreDir() string { return datadir.Store(c.DataDir) }

// PolicySocket is where the CNI plugin waits for a pod's NetworkPolicies.
func (c *Config) PolicySocket() string { return filepath.Join(c.StateDir, "policy.sock") }

// File names in the node's directories.
const (
	PrimaryFile   = "primary.json"  // data directory: the record of the primary component
	PinsFile      = "pins.json"     // data directory: the pods that run without a lease
	FenceDirName  = "fence"         // state directory
	EncryptionLog = "wireguard.log" // state directory: the log of user-space WireGuard
	CRIProxyDir   = "cri"           // state directory: the kubelet's proxy to the container runtime
)

// FenceDir is shared with the fence process.
func (c *Config) FenceDir() string { return filepath.Join(c.StateDir, FenceDirName) }

// ExternalRuntime returns the socket of the configured external container runtime, or "" for the
// embedded containerd.
func (c *Config) ExternalRuntime() string {
	if c.RuntimeEndpoint == "" {
		return ""
	}
	socket := filepath.Clean(strings.TrimPrefix(c.RuntimeEndpoint, "unix:"))
	if dir, err := filepath.EvalSymlinks(filepath.Dir(socket)); err == nil && filepath.IsAbs(socket) {
		socket = filepath.Join(dir, filepath.Base(socket)) // /var/run is /run, for instance
	}
	return socket
}

// Containers returns the paths of the embedded containerd.
func (c *Config) Containers() runtime.Config {
	cfg := runtime.DefaultConfig()
	cfg.DataDir, cfg.StateDir, cfg.Socket = c.DataDir, c.StateDir, c.RuntimeSocket()
	return cfg
}
