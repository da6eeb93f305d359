package ebpf

import (
	"errors"
	"fmt"
	"maps"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/link"
	"github.com/vishvananda/netlink"
)

// xdpProgram runs in the network driver, before the kernel allocates a socket buffer. It forwards
// packets that only need translation and belong to connections that the tc programs created.
// Without it, the tc programs do the same work.

const xdpProgram = "moot_uplink_xdp"

// loadXDP loads the program with the maps of the tc programs. If shared is nil, it uses new maps
// with one entry each.
func loadXDP(shared map[string]*ebpf.Map) (*ebpf.Program, error) {
	spec, err := loadPacket()
	if err != nil {
		return nil, fmt.Errorf("read packet programs: %w", err)
	}
	maps.DeleteFunc(spec.Programs, func(name string, _ *ebpf.ProgramSpec) bool { return name != xdpProgram })
	replace := map[string]*ebpf.Map{}
	for name, m := range spec.Maps {
		m.MaxEntries = 1
		if s := shared[name]; s != nil && name != ".rodata" {
			replace[name] = s
		}
	}
	coll, err := load("XDP program", spec, ebpf.CollectionOptions{MapReplacements: replace})
	if err != nil {
		return nil, err
	}
	defer coll.Close()
	return coll.DetachProgram(xdpProgram), nil
}

// xdpFailure records why the XDP program is not attached to an interface, and the interface's state
// at that time.
type xdpFailure struct {
	why      string
	byKernel bool
	mtu      int
	other    uint32 // ID of a foreign XDP program on the interface
}

// attachXDP attaches the program to the uplinks whose drivers support it, and returns these hooks.
// A driver may reset the link for each attempt, so a failed attempt is repeated only after the
// interface has changed.
func (p *packets) attachXDP(hooks []hook) ([]hook, error) {
	if p.xdp == nil {
		return nil, nil
	}
	all, err := netlink.LinkList()
	if err != nil {
		return nil, fmt.Errorf("list interfaces: %w", err)
	}
	var attached []hook
	refused := map[int]xdpFailure{}
	for _, h := range hooks {
		if h.program != "moot_uplink_in" || !framed(h.device) {
			continue
		}
		h.program = xdpProgram
		dev := h.device.Attrs()
		before, now := p.refused[dev.Index], xdpFailure{mtu: dev.MTU}
		if dev.Xdp != nil {
			now.other = dev.Xdp.ProgId
		}
		err := p.checkXDP(h.device, all)
		if err == nil && before.byKernel && before.mtu == now.mtu && before.other == now.other {
			refused[dev.Index] = before
			continue
		}
		if err == nil {
			now.byKernel = true
			err = p.attachLink(h, p.xdp, func() (link.Link, error) { // driver mode only: generic XDP is slower than no XDP
				return link.AttachXDP(link.XDPOptions{Program: p.xdp, Interface: dev.Index, Flags: link.XDPDriverMode})
			})
		}
		if err == nil {
			attached = append(attached, h)
			continue
		}
		now.why = err.Error()
		if now.why != before.why {
			p.log.Warn("cannot use XDP on this interface", "device", dev.Name, "err", err)
		}
		refused[dev.Index] = now
	}
	p.refused = refused
	return attached, nil
}

// checkXDP returns an error if the XDP program could misinterpret the interface's packets.
func checkXDP(dev netlink.Link, all []netlink.Link) error {
	switch kind := dev.Type(); kind {
	case "veth", "tuntap", "tun":
		return fmt.Errorf("packets on a %s interface may lack checksums", kind)
	case "bond", "team":
		return fmt.Errorf("packets of a %s interface arrive on its member interfaces", kind)
	}
	if dev.Attrs().ParentDevBus == "xen" {
		return errors.New("packets from another Xen guest may lack checksums")
	}
	for _, l := range all {
		// The driver strips the VLAN tag, so the program cannot see which VLAN a packet is from.
		if l.Type() == "vlan" && l.Attrs().ParentIndex == dev.Attrs().Index {
			return errors.New("it carries the VLAN interface " + l.Attrs().Name)
		}
	}
	return nil
}
