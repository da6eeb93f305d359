package balance

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/mootkube/moot/ebpf"
	"github.com/mootkube/moot/gossip/wake"
)

const (
	hostSettle = 100 * time.Millisecond // changes within this time are batched
	hostResync = 30 * time.Second       // interval of the full resync
)

// hostKernel is the part of [ebpf.Balancer] that takes the host's addresses and interfaces.
type hostKernel interface {
	SetAddresses(own []netip.Addr) error
	SetDevices(uplinks, overlay []string) error
}

// host describes this machine's network for the data plane.
type host struct {
	own      []netip.Addr // addresses that serve NodePorts
	uplinks  []string     // interfaces that receive external traffic
	overlay  []string     // existing interfaces of the pod network
	unserved []string     // interfaces that have an address but an unsupported link type
}

// readHost lists the machine's interfaces and addresses. An uplink is an interface with a reachable
// address that is not also on the loopback interface. That excludes the veths of pods, which carry
// the gateway address.
func readHost(overlay []string) (host, error) {
	var h host
	links, err := netlink.LinkList()
	if err != nil {
		return h, fmt.Errorf("list interfaces: %w", err)
	}
	addrs, err := netlink.AddrList(nil, netlink.FAMILY_ALL)
	if err != nil {
		return h, fmt.Errorf("list addresses: %w", err)
	}
	loopback, on := map[netip.Addr]bool{}, map[int][]netip.Addr{}
	for _, addr := range addrs {
		ip, ok := netip.AddrFromSlice(addr.IP)
		if !ok || ip.IsLoopback() || ip.IsLinkLocalUnicast() || addr.Flags&unix.IFA_F_DADFAILED != 0 {
			continue
		}
		h.own = append(h.own, ip.Unmap())
		on[addr.LinkIndex] = append(on[addr.LinkIndex], ip.Unmap())
	}
	for _, l := range links {
		if l.Attrs().EncapType == "loopback" {
			for _, ip := range on[l.Attrs().Index] {
				loopback[ip] = true
			}
		}
	}
	for _, l := range links {
		a := l.Attrs()
		if slices.Contains(overlay, a.Name) {
			h.overlay = append(h.overlay, a.Name)
			continue
		}
		ownAddress := slices.ContainsFunc(on[a.Index], func(ip netip.Addr) bool { return !loopback[ip] })
		switch {
		case !ownAddress || a.EncapType == "loopback":
		case ebpf.CanBalance(a.EncapType):
			h.uplinks = append(h.uplinks, a.Name)
		default:
			h.unserved = append(h.unserved, a.Name)
		}
	}
	slices.SortFunc(h.own, netip.Addr.Compare)
	h.own = slices.Compact(h.own)
	for _, names := range [][]string{h.uplinks, h.overlay, h.unserved} {
		slices.Sort(names)
	}
	return h, nil
}

// Uplinks lists the interfaces through which other machines reach this node.
func Uplinks(overlay []string) ([]string, error) {
	h, err := readHost(overlay)
	return h.uplinks, err
}

// watchHost keeps the data plane in sync with the host until ctx ends. It calls ready after every
// attempt, even a failed one.
func watchHost(ctx context.Context, k hostKernel, overlay []string, log *slog.Logger, ready func()) error {
	trigger := wake.New()
	var listener sync.WaitGroup
	listener.Go(func() {
		for ctx.Err() == nil {
			subscribeHost(ctx, trigger, log)
			select {
			case <-ctx.Done():
			case <-time.After(retry):
			}
		}
	})
	defer listener.Wait()
	return syncHost(ctx, k, overlay, log, trigger, ready)
}

// subscribeHost signals trigger at each change of an interface or address, and once at the start
// for changes that it may have missed. It returns when ctx ends or the subscription breaks, for
// example because the netlink buffer overflowed.
func subscribeHost(ctx context.Context, trigger wake.Signal, log *slog.Logger) {
	poke := trigger.Fire
	ctx, cancel := context.WithCancel(ctx)
	missed := func(err error) {
		if ctx.Err() == nil {
			log.Info("missed interface changes, listing all interfaces again", "err", err)
		}
	}
	links, addrs := make(chan netlink.LinkUpdate, 64), make(chan netlink.AddrUpdate, 64)
	var both sync.WaitGroup
	defer both.Wait()
	defer cancel()
	if err := netlink.LinkSubscribeWithOptions(links, ctx.Done(), netlink.LinkSubscribeOptions{ErrorCallback: missed}); err != nil {
		missed(err)
		return
	}
	both.Go(func() {
		defer cancel()
		for range links { // closed when the subscription ends
			poke()
		}
	})
	if err := netlink.AddrSubscribeWithOptions(addrs, ctx.Done(), netlink.AddrSubscribeOptions{ErrorCallback: missed}); err != nil {
		missed(err)
		return
	}
	both.Go(func() {
		defer cancel()
		for range addrs {
			poke()
		}
	})
	poke()
	<-ctx.Done()
}

// syncHost sets all addresses and interfaces on every pass. That is cheap if nothing changed. It is
// also the only way to notice an interface that was recreated with the same name and index, or a
// program that somebody detached.
func syncHost(ctx context.Context, k hostKernel, overlay []string, log *slog.Logger, trigger <-chan struct{}, ready func()) error {
	var unserved []string
	logged, pending := "", false
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-trigger:
			if !pending { // a steady stream of changes must not delay the sync forever
				timer.Reset(hostSettle)
			}
			pending = true
			continue
		case <-timer.C:
			pending = false
		}
		now, err := readHost(overlay)
		if err == nil {
			if len(now.unserved) > 0 && !slices.Equal(now.unserved, unserved) {
				log.Warn("NodePorts and external Service addresses do not work on interfaces of this type", "devices", now.unserved)
			}
			unserved = now.unserved
			err = errors.Join(k.SetAddresses(now.own), k.SetDevices(now.uplinks, now.overlay))
		}
		ready()
		if err != nil {
			if logged != err.Error() {
				log.Warn("Services may not answer from outside, trying again", "err", err)
			}
			logged = err.Error()
			timer.Reset(retry)
			continue
		}
		logged = ""
		timer.Reset(hostResync)
	}
}
