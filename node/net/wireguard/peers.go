package wireguard

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net"
	"net/netip"
	"slices"
	"syscall"
	"time"

	"golang.zx2c4.com/wireguard/wgctrl"
	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"
)

const (
	// keepalive is the interval between packets to each peer. They keep NAT mappings open for the
	// peer's packets, and let peers learn a changed address.
	keepalive = 25 * time.Second
	// silence is the time after a handshake within which a live peer completes another one.
	silence = 3 * time.Minute
)

// Peer is the WireGuard endpoint of another node.
type Peer struct {
	Key      Key
	Endpoint netip.AddrPort
	Networks []netip.Prefix // networks routed to this peer
	Silent   bool           // its machine does not answer
}

// Contact maps each peer's key to the time of its last handshake.
type Contact map[Key]time.Time

// Heard reports whether the peer has answered recently.
func (c Contact) Heard(key Key, now time.Time) bool {
	last, ever := c[key]
	return ever && now.Sub(last) < silence
}

// Sync sets the interface's key and UDP port and replaces its peers. It returns the handshake times
// from before the change.
func (d *Device) Sync(key Key, port int, peers []Peer) (Contact, error) {
	client, err := wgctrl.New()
	if err != nil {
		return nil, fmt.Errorf("open WireGuard: %w", err)
	}
	defer func() { _ = client.Close() }()
	have, err := client.Device(d.Name)
	if err != nil {
		return nil, fmt.Errorf("read settings of %s: %w", d.Name, err)
	}
	kept, expired := d.withoutExpired(key.PublicKey(), have.Peers, peers, time.Now())
	if len(expired) > 0 { // wgctrl cannot remove and add the same peer in one large call
		if err := client.ConfigureDevice(d.Name, wgtypes.Config{Peers: expired}); err != nil {
			return nil, fmt.Errorf("remove expired peers of %s: %w", d.Name, err)
		}
	}
	cfg := wgtypes.Config{Peers: d.changes(kept, peers, time.Now())}
	if have.PrivateKey != key {
		cfg.PrivateKey = &key
	}
	if have.ListenPort != port {
		cfg.ListenPort = &port
	}
	if cfg.PrivateKey != nil || cfg.ListenPort != nil || len(cfg.Peers) > 0 {
		err := client.ConfigureDevice(d.Name, cfg)
		if err != nil && cfg.ListenPort != nil && isTaken(port) {
			return nil, fmt.Errorf("another program has UDP port %d: stop it, or choose another encryption-port", port)
		}
		if err != nil {
			return nil, fmt.Errorf("set up %s at UDP port %d: %w", d.Name, port, err)
		}
	}
	d.synced = map[Key]Peer{}
	for _, p := range peers {
		d.synced[p.Key] = p
	}
	return contactOf(have), nil
}

// isTaken reports whether a UDP port is in use.
func isTaken(port int) bool {
	l, err := net.ListenUDP("udp", &net.UDPAddr{Port: port})
	if err == nil {
		_ = l.Close()
	}
	return errors.Is(err, syscall.EADDRINUSE)
}

// Contact returns the peers' last handshake times.
func (d *Device) Contact() (Contact, error) {
	have, err := d.read()
	if err != nil {
		return nil, fmt.Errorf("read state of %s: %w", d.Name, err)
	}
	return contactOf(have), nil
}

func contactOf(d *wgtypes.Device) Contact {
	contact := Contact{}
	for _, p := range d.Peers {
		if !p.LastHandshakeTime.IsZero() {
			contact[p.PublicKey] = p.LastHandshakeTime
		}
	}
	return contact
}

// SetKey changes only the private key. Traffic stalls until the peers know the new key.
func (d *Device) SetKey(key Key) error {
	client, err := wgctrl.New()
	if err != nil {
		return fmt.Errorf("open WireGuard: %w", err)
	}
	defer func() { _ = client.Close() }()
	err = client.ConfigureDevice(d.Name, wgtypes.Config{PrivateKey: &key})
	if err != nil && !errors.Is(err, fs.ErrNotExist) { // the interface gets the key when it is created
		return fmt.Errorf("set key of %s: %w", d.Name, err)
	}
	return nil
}

// changes returns the updates that turn the current peers into the wanted ones. Removals come last,
// so that a new key takes over the networks of the old one and every packet has a peer.
func (d *Device) changes(have []wgtypes.Peer, want []Peer, now time.Time) []wgtypes.PeerConfig {
	missing := map[Key]Peer{}
	for _, p := range want {
		missing[p.Key] = p
	}
	var out, removals []wgtypes.PeerConfig
	for _, h := range have {
		w, wanted := missing[h.PublicKey]
		if !wanted {
			removals = append(removals, wgtypes.PeerConfig{PublicKey: h.PublicKey, Remove: true})
			continue
		}
		delete(missing, h.PublicKey)
		change, differs := wgtypes.PeerConfig{PublicKey: h.PublicKey, UpdateOnly: true}, false
		if d.moved(h, w, now) {
			change.Endpoint, differs = net.UDPAddrFromAddrPort(w.Endpoint), true
		}
		if h.PersistentKeepaliveInterval != keepalive {
			change.PersistentKeepaliveInterval, differs = new(keepalive), true
		}
		if !maps.Equal(textOf(h.AllowedIPs), textOf(networks(w.Networks))) {
			change.ReplaceAllowedIPs, change.AllowedIPs, differs = true, networks(w.Networks), true
		}
		if differs {
			out = append(out, change)
		}
	}
	for _, key := range slices.SortedFunc(maps.Keys(missing), func(a, b Key) int { return bytes.Compare(a[:], b[:]) }) {
		p := missing[key]
		out = append(out, wgtypes.PeerConfig{
			PublicKey: key, Endpoint: net.UDPAddrFromAddrPort(p.Endpoint), PersistentKeepaliveInterval: new(keepalive),
			ReplaceAllowedIPs: true, AllowedIPs: networks(p.Networks),
		})
	}
	return append(out, removals...)
}

// withoutExpired splits off the peers that are back after their session has expired, so that they are
// added again. WireGuard retries a handshake only every five seconds, but contacts a new peer at once.
// Two handshakes that cross both fail, so the side with the lower key does this.
func (d *Device) withoutExpired(own Key, have []wgtypes.Peer, want []Peer, now time.Time) (kept []wgtypes.Peer, removals []wgtypes.PeerConfig) {
	returned := map[Key]bool{}
	for _, p := range want {
		returned[p.Key] = d.synced[p.Key].Silent && !p.Silent
	}
	for _, h := range have {
		if returned[h.PublicKey] && now.Sub(h.LastHandshakeTime) >= silence && bytes.Compare(own[:], h.PublicKey[:]) < 0 {
			removals = append(removals, wgtypes.PeerConfig{PublicKey: h.PublicKey, Remove: true})
		} else {
			kept = append(kept, h)
		}
	}
	return kept, removals
}

// moved reports whether to reset a peer's endpoint to its announced address. While the peer
// answers, the source address of its packets is better: it may be a NAT router's, for example.
func (d *Device) moved(have wgtypes.Peer, want Peer, now time.Time) bool {
	if have.Endpoint != nil && unmapped(have.Endpoint.AddrPort()) == want.Endpoint {
		return false
	}
	before, known := d.synced[want.Key]
	return known && before.Endpoint != want.Endpoint || now.Sub(have.LastHandshakeTime) > silence
}

func unmapped(a netip.AddrPort) netip.AddrPort { return netip.AddrPortFrom(a.Addr().Unmap(), a.Port()) }

func networks(all []netip.Prefix) []net.IPNet {
	out := make([]net.IPNet, 0, len(all))
	for _, p := range all {
		out = append(out, net.IPNet{IP: p.Addr().AsSlice(), Mask: net.CIDRMask(p.Bits(), p.Addr().BitLen())})
	}
	return out
}

func textOf(all []net.IPNet) map[string]bool {
	out := map[string]bool{}
	for _, n := range all {
		out[n.String()] = true
	}
	return out
}
