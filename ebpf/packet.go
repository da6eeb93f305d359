package ebpf

import (
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/link"
	"github.com/vishvananda/netlink"
)

//go:generate go run github.com/cilium/ebpf/cmd/bpf2go -target bpfel -no-global-types -cc clang -strip llvm-strip -cflags "-O2 -g -Wall -Werror -mcpu=v3 -I/usr/include/x86_64-linux-gnu" packet bpf/packet.c

// packets holds the programs for packets from outside the node. Their maps and links are pinned and
// outlive it.
type packets struct {
	pins  string
	noTCX bool
	log   *slog.Logger
	coll  *ebpf.Collection
	bare  *ebpf.Collection // for interfaces without an Ethernet header; nil until needed

	xdp      *ebpf.Program // nil if XDP is off
	checkXDP func(dev netlink.Link, all []netlink.Link) error
	refused  map[int]xdpFailure // by interface index
}

// packetOnlyMaps are the maps that only the packet programs use.
var packetOnlyMaps = [...]string{"moot_flows", "moot_fragments", "moot_devices"}

// packetSpec returns the spec of the packet programs.
func packetSpec(pins string, memory uint64) (*ebpf.CollectionSpec, error) {
	spec, err := loadPacket()
	if err != nil {
		return nil, fmt.Errorf("read packet programs: %w", err)
	}
	for _, name := range packetOnlyMaps {
		spec.Maps[name].Pinning = ebpf.PinByName
	}
	delete(spec.Programs, xdpProgram) // the others must load even if the kernel rejects this one
	return spec, setSizes(spec, pins, memory)
}

// openPackets loads the programs with the shared maps, given by name, and with the packet maps.
// Pinned packet maps with the same layout are adopted, so open connections survive.
func openPackets(cfg Config, shared map[string]*ebpf.Map) (*packets, error) {
	pins, log := cfg.Pins, cfg.Log
	spec, err := packetSpec(pins, cfg.Memory)
	if err != nil {
		return nil, err
	}
	replace := map[string]*ebpf.Map{}
	for _, name := range sharedMaps {
		if _, used := spec.Maps[name]; used && shared[name] != nil {
			replace[name] = shared[name]
		}
	}
	opts := ebpf.CollectionOptions{Maps: ebpf.MapOptions{PinPath: pins}, MapReplacements: replace}
	coll, err := load("packet programs", spec, opts)
	if errors.Is(err, ebpf.ErrMapIncompatible) {
		log.Warn("dropping open external connections because the map layout changed", "err", err)
		for _, name := range packetOnlyMaps {
			if err := os.Remove(filepath.Join(pins, name)); err != nil && !errors.Is(err, os.ErrNotExist) {
				return nil, fmt.Errorf("remove map with the old layout: %w", err)
			}
		}
		if spec, err = packetSpec(pins, cfg.Memory); err != nil { // the removed pins no longer determine the sizes
			return nil, err
		}
		coll, err = load("packet programs", spec, opts)
	}
	if err != nil {
		return nil, err
	}
	p := &packets{pins: pins, log: log, coll: coll, checkXDP: checkXDP}
	p.noTCX = cfg.NoTCX || !haveTCX(coll.Programs["moot_uplink_in"])
	if cfg.XDP {
		if p.xdp, err = loadXDP(coll.Maps); err != nil {
			log.Warn("XDP is off: the kernel rejected the program", "err", err)
		}
	}
	return p, nil
}

// haveTCX reports whether the kernel has links for tc programs (6.6).
func haveTCX(prog *ebpf.Program) bool {
	// No interface has this index. A kernel without tcx fails before it checks the index.
	l, err := link.AttachTCX(link.TCXOptions{Interface: 1 << 30, Program: prog, Attach: ebpf.AttachTCXIngress})
	if err == nil {
		_ = l.Close()
	}
	return !errors.Is(err, link.ErrNotSupported)
}

// close leaves everything attached.
func (p *packets) close() {
	p.coll.Close()
	if p.bare != nil {
		p.bare.Close()
	}
	_ = p.xdp.Close()
}

// hook is one place where a program is attached.
type hook struct {
	device  netlink.Link
	egress  bool
	program string
}

const ethernet = "ether"

// bareKinds are the link types without an Ethernet header: VPNs and other tunnels, mobile modems,
// PPP.
var bareKinds = [...]string{"none", "ppp", "ipip", "tunnel6", "sit", "gre"}

// CanBalance reports whether the programs support a link type (netlink.LinkAttrs.EncapType).
func CanBalance(kind string) bool { return kind == ethernet || slices.Contains(bareKinds[:], kind) }

func framed(l netlink.Link) bool { return l.Attrs().EncapType == ethernet }

// program returns the program for the hook.
func (p *packets) program(h hook) (*ebpf.Program, error) {
	if framed(h.device) {
		return p.coll.Programs[h.program], nil
	}
	if p.bare == nil {
		spec, err := packetSpec(p.pins, 0) // all maps are pinned by now
		if err != nil {
			return nil, err
		}
		if err := spec.Variables["link_header"].Set(uint32(0)); err != nil {
			return nil, fmt.Errorf("set size of the link's header: %w", err)
		}
		same := maps.Clone(p.coll.Maps)
		delete(same, ".rodata") // holds link_header
		if p.bare, err = load("packet programs for interfaces without an Ethernet header", spec, ebpf.CollectionOptions{MapReplacements: same}); err != nil {
			return nil, err
		}
	}
	return p.bare.Programs[h.program], nil
}

const pinPrefix = "packet_"

func (h hook) pin() string {
	way := "in"
	switch {
	case h.program == xdpProgram:
		way = "xdp"
	case h.egress:
		way = "out"
	}
	return fmt.Sprintf("%s%d_%s", pinPrefix, h.device.Attrs().Index, way)
}

// setDevices attaches the programs to the interfaces and detaches them from all others. An attached
// program is replaced without a gap. It also reads the interfaces' addresses, which are the source
// addresses for traffic to remote backends, so call it again when they change. If one interface
// fails, the others are still set up.
func (p *packets) setDevices(uplinks, overlay []string) error {
	hooks, sources, err := devices(uplinks, overlay)
	if err != nil {
		return err
	}
	if err := p.setSources(sources); err != nil {
		return err
	}
	attach, links, filters := attachFilter, []hook(nil), hooks
	if !p.noTCX {
		attach, links, filters = p.attachTCX, hooks, nil
	}
	var errs []error
	for _, h := range hooks {
		prog, err := p.program(h)
		if err == nil {
			err = attach(h, prog)
		}
		if err != nil {
			errs = append(errs, fmt.Errorf("attach %s to %s: %w", h.program, h.device.Attrs().Name, err))
		}
	}
	fast, err := p.attachXDP(hooks)
	return errors.Join(append(errs, err, detachLinks(p.pins, append(fast, links...)), detachFilters(filters))...)
}

func devices(uplinks, overlay []string) ([]hook, map[uint32]device, error) {
	var hooks []hook
	sources := map[uint32]device{}
	var fallback device
	add := func(name string, overlay bool) error {
		l, err := netlink.LinkByName(name)
		if err != nil {
			return fmt.Errorf("find interface %s: %w", name, err)
		}
		if kind := l.Attrs().EncapType; !CanBalance(kind) {
			return fmt.Errorf("cannot balance packets on interface %s: unsupported link type %q", name, kind)
		}
		index := uint32(l.Attrs().Index)
		if _, twice := sources[index]; twice {
			return nil
		}
		dev, err := deviceOf(l)
		if err != nil {
			return err
		}
		fallback = fallback.or(dev)
		sources[index] = dev.or(fallback)
		// The WireGuard interface has no Ethernet header. It also carries traffic from other nodes
		// to this node's ports, so it is treated as an uplink.
		if overlay && framed(l) {
			hooks = append(hooks, hook{l, false, "moot_overlay_in"})
			return nil
		}
		hooks = append(hooks, hook{l, false, "moot_uplink_in"}, hook{l, true, "moot_uplink_out"})
		return nil
	}
	for _, name := range uplinks {
		if err := add(name, false); err != nil {
			return nil, nil, err
		}
	}
	for _, name := range overlay {
		if err := add(name, true); err != nil {
			return nil, nil, err
		}
	}
	return hooks, sources, nil
}

func (p *packets) attachTCX(h hook, prog *ebpf.Program) error {
	index := h.device.Attrs().Index
	at := ebpf.AttachTCXIngress
	if h.egress {
		at = ebpf.AttachTCXEgress
	}
	return p.attachLink(h, prog, func() (link.Link, error) {
		return link.AttachTCX(link.TCXOptions{Interface: index, Program: prog, Attach: at})
	})
}

// attachLink replaces the program of the pinned link, or creates the link.
func (p *packets) attachLink(h hook, prog *ebpf.Program, attach func() (link.Link, error)) error {
	path := filepath.Join(p.pins, h.pin())
	old, err := link.LoadPinnedLink(path, nil)
	switch {
	case err == nil:
		defer func() { _ = old.Close() }()
		if info, err := old.Info(); err == nil && deviceIndex(info) == h.device.Attrs().Index {
			if err := old.Update(prog); err != nil {
				return fmt.Errorf("replace program: %w", err)
			}
			return nil
		}
		// The link's interface was deleted, and a new one has the same index.
		if err := old.Unpin(); err != nil {
			return fmt.Errorf("unpin link: %w", err)
		}
	case !errors.Is(err, os.ErrNotExist):
		return fmt.Errorf("load pinned link: %w", err)
	}
	l, err := attach()
	if err != nil {
		return err
	}
	if err := l.Pin(path); err != nil {
		return errors.Join(fmt.Errorf("pin link: %w", err), l.Close())
	}
	return l.Close()
}

// deviceIndex returns 0 if the link's interface is gone.
func deviceIndex(info *link.Info) int {
	if x := info.XDP(); x != nil {
		return int(x.Ifindex)
	}
	if x := info.TCX(); x != nil {
		return int(x.Ifindex)
	}
	return 0
}

// detachLinks removes all pinned packet links except those in keep.
func detachLinks(pins string, keep []hook) error {
	kept := map[string]bool{}
	for _, h := range keep {
		kept[h.pin()] = true
	}
	entries, err := os.ReadDir(pins)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("list pins: %w", err)
	}
	for _, e := range entries {
		if !strings.HasPrefix(e.Name(), pinPrefix) || kept[e.Name()] {
			continue
		}
		if err := os.Remove(filepath.Join(pins, e.Name())); err != nil {
			return fmt.Errorf("detach %s: %w", e.Name(), err)
		}
	}
	return nil
}

// removePackets detaches the programs from all interfaces of this network namespace and unpins
// their maps.
func removePackets(pins string) error {
	errs := []error{detachLinks(pins, nil), detachFilters(nil)}
	for _, name := range packetOnlyMaps {
		if err := os.Remove(filepath.Join(pins, name)); err != nil && !errors.Is(err, os.ErrNotExist) {
			errs = append(errs, fmt.Errorf("unpin %s: %w", name, err))
		}
	}
	return errors.Join(errs...)
}
