package net

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/mootkube/moot/node/net/wireguard"
)

// protection is whether packets to the pods of another node are encrypted.
type protection int

const (
	plain protection = iota
	encrypted
	undecided // it is not known yet whether they can be
)

const (
	// waitForContact is how long to wait for the first handshake with a node before its pods get
	// unencrypted packets.
	waitForContact      = 5 * time.Second
	contactPollInterval = 500 * time.Millisecond
)

// encryptor maintains this node's WireGuard interface and decides which nodes get encrypted
// packets. After the first handshake with a machine it never falls back to plain text. Otherwise an
// attacker could block a port and read everything.
type encryptor struct {
	cfg    *Config
	device wireguard.Device

	reached map[string]bool      // machines that ever completed a handshake; nil until the file is read
	unsaved bool                 // reached has changes that are not in the file
	since   map[string]time.Time // when the wait for each other machine began
	path    int                  // the lowest path MTU to any node; 0 if unknown

	missing atomic.Pointer[missing]
	report  atomic.Pointer[Encrypted]
}

// missing lists the peers whose handshake the encryptor waits for.
type missing struct {
	keys  []wireguard.Key
	until time.Time // earliest deadline; zero if there is none
}

// connection is another node, and how it is connected to this one.
type connection struct {
	Member
	protection
	heard bool
}

func newEncryptor(cfg *Config) *encryptor {
	return &encryptor{cfg: cfg, since: map[string]time.Time{}, device: wireguard.Device{
		Name: WireGuardLink, Program: cfg.Helper, LogFile: cfg.EncryptionLog,
	}}
}

// sync updates the WireGuard interface and returns the state of each connection. It returns
// connections even with an error, unless the members are unknown, so that machines reached before
// never get unencrypted packets.
func (e *encryptor) sync(ctx context.Context, nodes []peer) ([]connection, error) {
	members, err := e.cfg.Members(ctx)
	if err != nil {
		return nil, fmt.Errorf("list members: %w", err)
	}
	if err := e.load(); err != nil {
		return nil, err
	}
	by, contact, err := e.setUp(members, nodes)
	all := e.judge(members, contact, time.Now())
	if e.unsaved {
		err = errors.Join(err, e.save())
	}
	e.report.Store(reportOf(by, members, all))
	return all, err
}

// setUp configures the other members as peers. It returns the implementation (kernel or process)
// and the last handshakes.
func (e *encryptor) setUp(members []Member, nodes []peer) (by string, contact wireguard.Contact, err error) {
	key, err := wireguard.LoadKey(KeyFile(e.cfg.KeyDir))
	if err != nil {
		return "", nil, err
	}
	device, err := e.device.Ensure()
	if err != nil {
		return "", nil, err
	}
	assigned, _ := assignmentsOf(nodes)
	if err := e.prepare(device, assigned, members); err != nil {
		return "", nil, err
	}
	by = "process"
	if wireguard.ByKernel(device) {
		by = "kernel"
	}
	contact, err = e.device.Sync(key, e.cfg.EncryptionPort, e.peers(members, nodes, assigned))
	return by, contact, err
}

// prepare sets the interface's MTU, filter and addresses, like those of the overlay.
func (e *encryptor) prepare(device netlink.Link, assigned []assignment, members []Member) error {
	var gateways []netip.Addr
	for _, h := range assigned {
		if h.owner.name == e.cfg.NodeName {
			gateways = append(gateways, gatewayOf(h.cidr))
		}
	}
	mtu, err := e.mtu(members)
	if err != nil {
		return err
	}
	return errors.Join(setMTU(device, mtu), setLooseFilter(WireGuardLink), setAddresses(device, gateways), setUp(device))
}

// mtu returns the largest payload that fits into an encrypted packet to every node. The kernel
// learns low path MTUs (PPPoE, for example) from the members' other connections but forgets them
// again, so the lowest is remembered here.
func (e *encryptor) mtu(members []Member) (int, error) {
	least, err := e.cfg.linkMTU()
	if err != nil {
		return 0, err
	}
	for _, m := range members {
		routes, err := netlink.RouteGet(m.Endpoint.Addr().AsSlice())
		if err == nil && len(routes) > 0 && routes[0].MTU > 0 {
			least = min(least, routes[0].MTU)
		}
	}
	if e.path == 0 || least < e.path {
		e.path = least
	}
	mtu := e.path - encryptionOverhead(e.cfg.local().Is6())
	if slices.ContainsFunc(e.cfg.ClusterCIDRs, func(p netip.Prefix) bool { return p.Addr().Is6() }) {
		mtu = max(mtu, minIPv6MTU) // the encrypted packets are then fragmented
	}
	return mtu, nil
}

const minIPv6MTU = 1280 // the lowest MTU at which an interface has IPv6

// encryptionOverhead is what encryption adds to a packet: its own header and checksum, and
// the UDP and IP headers.
func encryptionOverhead(underlay6 bool) int {
	if underlay6 {
		return 32 + 8 + 40
	}
	return 32 + 8 + 20
}

// peers returns the WireGuard peers: the other members, with their pod networks and their own
// addresses.
func (e *encryptor) peers(members []Member, nodes []peer, assigned []assignment) []wireguard.Peer {
	var out []wireguard.Peer
	for _, m := range members {
		key, ok := m.key()
		if !ok || m.Name == e.cfg.NodeName {
			continue
		}
		p := wireguard.Peer{Key: key, Endpoint: m.Endpoint, Silent: !m.Alive}
		for _, n := range nodes {
			if n.name != m.Name {
				continue
			}
			for _, a := range n.addrs {
				p.Networks = append(p.Networks, netip.PrefixFrom(a, a.BitLen()))
			}
		}
		for _, h := range assigned {
			if h.owner.name == m.Name {
				p.Networks = append(p.Networks, h.cidr)
			}
		}
		out = append(out, p)
	}
	return out
}

func (m Member) key() (key wireguard.Key, ok bool) {
	key, err := wireguard.ParseKey(m.Key)
	return key, err == nil
}

// judge decides for each other member whether packets to it are encrypted.
func (e *encryptor) judge(members []Member, contact wireguard.Contact, now time.Time) (all []connection) {
	waits := &missing{}
	machines := map[string]bool{}
	for _, m := range members {
		key, encrypts := m.key()
		machines[m.Machine] = true
		l := connection{Member: m, heard: encrypts && contact.Heard(key, now)}
		switch {
		case m.Name == e.cfg.NodeName:
			continue
		case !encrypts: // its member record has no key
		case e.reached[m.Machine]:
			l.protection = encrypted
			if m.Alive && !l.heard { // after a key change, for example; the warning ends when it answers
				waits.keys = append(waits.keys, key)
			}
		case l.heard:
			l.protection = encrypted
			e.reached[m.Machine], e.unsaved = true, true
		default:
			waits.keys = append(waits.keys, key)
			if e.since[m.Machine].IsZero() {
				e.since[m.Machine] = now
			}
			if until := e.since[m.Machine].Add(waitForContact); now.Before(until) {
				l.protection = undecided
				if waits.until.IsZero() || until.Before(waits.until) {
					waits.until = until
				}
			}
		}
		all = append(all, l)
	}
	maps.DeleteFunc(e.reached, func(machine string, _ bool) bool { return !machines[machine] })
	maps.DeleteFunc(e.since, func(machine string, _ time.Time) bool { return !machines[machine] })
	e.missing.Store(waits)
	return all
}

// watch calls poke when an awaited node answers, or when the wait for it ends.
func (e *encryptor) watch(ctx context.Context, poke func()) error {
	tick := time.NewTicker(contactPollInterval)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
		waits := e.missing.Load()
		if waits == nil || len(waits.keys) == 0 {
			continue
		}
		contact, err := e.device.Contact()
		now := time.Now()
		if err == nil && slices.ContainsFunc(waits.keys, func(k wireguard.Key) bool { return contact.Heard(k, now) }) ||
			!waits.until.IsZero() && now.After(waits.until) {
			e.missing.CompareAndSwap(waits, nil)
			poke()
		}
	}
}

// trouble describes the connection's problem. It is empty if there is none.
func (l connection) trouble() string {
	blocked := fmt.Sprintf("it does not answer at UDP %s; let this port pass all firewalls between the nodes", l.Endpoint)
	switch {
	case !l.Alive:
		return ""
	case l.Key == "":
		return "that node does not encrypt: it has an older version, or the setting encryption: none"
	case l.protection == plain:
		return blocked
	case l.protection == encrypted && !l.heard:
		return blocked + ", or set encryption: none on both"
	}
	return ""
}

func reportOf(by string, members []Member, all []connection) *Encrypted {
	out := &Encrypted{By: by, Nodes: []string{}, Plain: map[string]string{}}
	for _, m := range members {
		if m.Key != "" && !m.NodeTraffic {
			out.PlainHosts = append(out.PlainHosts, m.Name)
		}
	}
	for _, l := range all {
		switch l.protection {
		case encrypted:
			out.Nodes = append(out.Nodes, l.Name)
		case plain:
			out.Plain[l.Name] = l.trouble()
		case undecided:
		}
	}
	return out
}

// warningsOf returns a warning for each connection that is broken or not encrypted.
func warningsOf(all []connection) (lines []string) {
	for _, l := range all {
		switch why := l.trouble(); {
		case why == "":
		case l.protection == encrypted:
			lines = append(lines, fmt.Sprintf("pods on %s are not reached from here: %s", l.Name, why))
		default:
			lines = append(lines, fmt.Sprintf("packets to pods on %s are not encrypted: %s", l.Name, why))
		}
	}
	return lines
}

func (e *encryptor) file() string { return filepath.Join(e.cfg.KeyDir, "wireguard-reached.json") }

func (e *encryptor) load() error {
	if e.reached != nil {
		return nil
	}
	data, err := os.ReadFile(e.file())
	if errors.Is(err, fs.ErrNotExist) {
		data, err = []byte("{}"), nil
	}
	reached := map[string]bool{}
	if err == nil {
		err = json.Unmarshal(data, &reached)
	}
	if err != nil {
		return fmt.Errorf("read which nodes encrypt, from %s: %w; delete the file, and Moot detects them again", e.file(), err)
	}
	e.reached = reached
	return nil
}

func (e *encryptor) save() error {
	data, err := json.Marshal(e.reached)
	if err == nil {
		err = wireguard.WriteFile(e.file(), data)
	}
	if err != nil {
		return fmt.Errorf("record which nodes encrypt: %w", err)
	}
	e.unsaved = false
	return nil
}
