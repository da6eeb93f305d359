package net

import (
	"errors"
	"net/netip"
	"path/filepath"
)

// WireGuardLink is the name of the WireGuard interface.
const WireGuardLink = "moot-wireguard"

// Links returns the names of the interfaces that carry traffic to pods of other nodes.
func Links() []string { return []string{OverlayLink, WireGuardLink} }

// DefaultEncryptionPort is the UDP port on which nodes receive encrypted packets.
const DefaultEncryptionPort = 7444

// Encryption selects which packets between nodes are encrypted. It is a flag value.
type Encryption string

// The values of [Encryption].
const (
	EncryptAuto Encryption = "auto" // [EncryptPods], but on an upgraded node only between pods
	EncryptPods Encryption = "pods" // packets of pods, including those to the nodes' own addresses
	EncryptAll  Encryption = "all"  // also packets of the hosts
	EncryptNone Encryption = "none"
)

// String returns the value's name.
func (e *Encryption) String() string { return string(*e) }

// Type names the values of the flag.
func (e *Encryption) Type() string { return "auto|pods|all|none" }

// Set parses a value.
func (e *Encryption) Set(s string) error {
	switch v := Encryption(s); v {
	case EncryptAuto, EncryptPods, EncryptAll, EncryptNone:
		*e = v
		return nil
	default:
		return errors.New("must be auto, pods, all or none")
	}
}

// On reports whether anything is encrypted.
func (e *Encryption) On() bool { return *e == EncryptAuto || *e == EncryptPods || *e == EncryptAll }

// Member is what a node must know about another to encrypt traffic to it.
type Member struct {
	Name     string
	Machine  string         // differs between two machines that use the same name
	Key      string         // public key; empty if the member does not encrypt
	Endpoint netip.AddrPort // where it receives encrypted packets
	Port     netip.AddrPort // where it accepts connections from members; closed to pods
	Alive    bool           // its machine answers

	NodeTraffic bool // it accepts and opens encrypted connections between nodes' own addresses
}

// Encrypted is the state of encryption to other nodes, for status output.
type Encrypted struct {
	By    string            `json:"by"`              // kernel or process
	Nodes []string          `json:"nodes"`           // nodes whose pods get encrypted packets
	Plain map[string]string `json:"plain,omitempty"` // the other nodes, with the reason why packets are not encrypted

	// PlainHosts lists the nodes, possibly including this one, that encrypt only between pods.
	// Their connections from or to a node's own address are not encrypted.
	PlainHosts []string `json:"plainHosts,omitempty"`
}

// KeyFile is where a node keeps its private key, below a directory for keys.
func KeyFile(dir string) string { return filepath.Join(dir, "wireguard.key") }
