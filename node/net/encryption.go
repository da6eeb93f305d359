package net

import (
	"errors"
	"net/netip"
	"path/filepath"
)

// WireGuardLink is the name of the device that encrypts.
const WireGuardLink = "moot-wireguard"

// Links are the names of the devices that lead to pods of other nodes.
func Links() []string { return []string{OverlayLink, WireGuardLink} }

// DefaultEncryptionPort is where nodes take encrypted packets.
const DefaultEncryptionPort = 7444

// Encryption says which packets between nodes are encrypted. It is a
// flag's value.
type Encryption string

// The values of [Encryption].
const (
	EncryptAuto Encryption = "auto" // [EncryptPods], but on an upgraded node only between pods
	EncryptPods Encryption = "pods" // those of pods, also to the nodes' own addresses
	EncryptAll  Encryption = "all"  // also those of the hosts
	EncryptNone Encryption = "none"
)

// String is the value as it is written.
func (e *Encryption) String() string { return string(*e) }

// Type names the values of the flag.
func (e *Encryption) Type() string { return "auto|pods|all|none" }

// Set reads a value.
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

// Member is what nodes know of each other to encrypt.
type Member struct {
	Name     string
	Machine  string         // another one by the same name has another
	Key      string         // public; empty: it does not encrypt
	Endpoint netip.AddrPort // where it takes encrypted packets
	Port     netip.AddrPort // where members take each other's connections, and pods have no business
	Alive    bool

	NodeTraffic bool // it takes encrypted connections to its own addresses, and opens such
}

// Encrypted is to whose pods this node encrypts, for people.
type Encrypted struct {
	By    string            `json:"by"`              // kernel or process
	Nodes []string          `json:"nodes"`           // whose pods get encrypted packets
	Plain map[string]string `json:"plain,omitempty"` // other nodes, and why their pods get plain ones

	// PlainHosts are the nodes, maybe this one, that encrypt only between pods: connections from
	// or to them at a node's own address are plain.
	PlainHosts []string `json:"plainHosts,omitempty"`
}

// KeyFile is where a node keeps its private key, below a directory for keys.
func KeyFile(dir string) string { return filepath.Join(dir, "wireguard.key") }
