package ebpf

import (
	"errors"
	"fmt"
	"os"
	"strings"

	"github.com/cilium/ebpf"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// Kernels before 6.6 attach tc programs as filters of a clsact qdisc. The interface keeps them
// alive, so they need no pin.

const (
	filterPrefix   = "moot_"
	filterPriority = 49
	filterHandle   = 1
)

func (h hook) parent() uint32 {
	if h.egress {
		return netlink.HANDLE_MIN_EGRESS
	}
	return netlink.HANDLE_MIN_INGRESS
}

// clsact returns a qdisc that only holds ingress and egress filters.
func clsact(device netlink.Link) netlink.Qdisc {
	return &netlink.GenericQdisc{
		QdiscAttrs: netlink.QdiscAttrs{LinkIndex: device.Attrs().Index, Handle: netlink.MakeHandle(0xffff, 0), Parent: netlink.HANDLE_CLSACT},
		QdiscType:  "clsact",
	}
}

// attachFilter adds the program to the interface or replaces it in place.
func attachFilter(h hook, prog *ebpf.Program) error {
	index := h.device.Attrs().Index
	err := netlink.QdiscAdd(clsact(h.device))
	if errors.Is(err, os.ErrExist) {
		err = noIngress(h.device)
	}
	if err != nil {
		return fmt.Errorf("add clsact qdisc: %w", err)
	}
	err = netlink.FilterReplace(&netlink.BpfFilter{
		FilterAttrs: netlink.FilterAttrs{
			LinkIndex: index, Parent: h.parent(), Handle: filterHandle,
			Protocol: unix.ETH_P_ALL, Priority: filterPriority,
		},
		Fd: prog.FD(), Name: h.program, DirectAction: true,
	})
	if err != nil {
		return fmt.Errorf("set filter: %w", err)
	}
	return nil
}

// noIngress returns an error if the interface has the older ingress qdisc. That has only one hook,
// so the egress program would replace the ingress program.
func noIngress(device netlink.Link) error {
	qdiscs, err := netlink.QdiscList(device)
	if err != nil {
		return fmt.Errorf("list qdiscs: %w", err)
	}
	for _, q := range qdiscs {
		if q.Type() == "ingress" {
			return errors.New("another program created an ingress qdisc")
		}
	}
	return nil
}

// detachFilters removes the balancer's filters from every interface, except those in keep.
func detachFilters(keep []hook) error {
	type place struct {
		index  int
		parent uint32
	}
	kept := map[place]bool{}
	for _, h := range keep {
		kept[place{h.device.Attrs().Index, h.parent()}] = true
	}
	return eachFiltered(func(device netlink.Link) error {
		return removeFilters(device, func(name string, parent uint32) bool {
			return strings.HasPrefix(name, filterPrefix) && !kept[place{device.Attrs().Index, parent}]
		})
	})
}

// eachFiltered calls do for each interface that has a clsact qdisc.
func eachFiltered(do func(netlink.Link) error) error {
	qdiscs, err := netlink.QdiscList(nil)
	if err != nil {
		return fmt.Errorf("list qdiscs: %w", err)
	}
	for _, q := range qdiscs {
		if q.Type() != "clsact" {
			continue
		}
		device, err := netlink.LinkByIndex(q.Attrs().LinkIndex)
		if err != nil {
			continue // the interface is gone, and its qdisc too
		}
		if err := do(device); err != nil {
			return err
		}
	}
	return nil
}

// removeFilters removes the interface's filters that ours selects, and its clsact qdisc if that
// becomes empty.
func removeFilters(device netlink.Link, ours func(name string, parent uint32) bool) error {
	left, removed := 0, 0
	for _, parent := range []uint32{netlink.HANDLE_MIN_INGRESS, netlink.HANDLE_MIN_EGRESS} {
		filters, err := netlink.FilterList(device, parent)
		if err != nil {
			return fmt.Errorf("list filters of %s: %w", device.Attrs().Name, err)
		}
		for _, f := range filters {
			if b, is := f.(*netlink.BpfFilter); !is || !ours(b.Name, parent) {
				left++
				continue
			}
			if err := netlink.FilterDel(f); err != nil {
				return fmt.Errorf("remove filter of %s: %w", device.Attrs().Name, err)
			}
			removed++
		}
	}
	if left > 0 || removed == 0 {
		return nil
	}
	if err := netlink.QdiscDel(clsact(device)); err != nil {
		return fmt.Errorf("remove qdisc of %s: %w", device.Attrs().Name, err)
	}
	return nil
}
