package announce

import (
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"slices"
	"sync/atomic"

	corev1 "k8s.io/api/core/v1"

	"github.com/mootkube/moot/sched/loadbalancer"
)

// links are the interfaces on which addresses are announced.
type links struct {
	log      *slog.Logger
	families []corev1.IPFamily
	devices  map[deviceKey]*device
	logged   map[deviceKey]string // errors that were logged

	owned atomic.Pointer[map[netip.Addr]bool]
	heard chan netip.Addr // announced by another machine
	own   atomic.Pointer[[]string]
}

// deviceKey identifies a [device].
type deviceKey struct {
	name   string
	family corev1.IPFamily
}

func newLinks(log *slog.Logger, pool loadbalancer.Pool) *links {
	l := &links{log: log, devices: map[deviceKey]*device{}, logged: map[deviceKey]string{}, heard: make(chan netip.Addr, 16)}
	for _, family := range []corev1.IPFamily{corev1.IPv4Protocol, corev1.IPv6Protocol} {
		if pool.Has(family) {
			l.families = append(l.families, family)
		}
	}
	l.owned.Store(&map[netip.Addr]bool{})
	l.own.Store(&[]string{})
	return l
}

// follow opens the named interfaces and closes all others. It reports whether there are new ones.
func (l *links) follow(names []string) bool {
	for at, d := range l.devices {
		if slices.Contains(names, at.name) && !d.isBroken() && d.isCurrent() {
			continue
		}
		if err := d.close(); err != nil {
			l.log.Debug("cannot close the sockets of an interface", "device", at.name, "err", err)
		}
		delete(l.devices, at)
	}
	added := false
	for _, name := range names {
		for _, family := range l.families {
			at := deviceKey{name, family}
			if l.devices[at] != nil {
				continue
			}
			d, err := openDevice(name, family == corev1.IPv6Protocol, l.owns, l.hear)
			l.warn(at, err)
			if d != nil {
				l.devices[at] = d
				added = true
			}
		}
	}
	var own []string
	for _, d := range l.devices {
		own = append(own, d.link.HardwareAddr.String())
	}
	l.own.Store(&own)
	l.join()
	return added
}

// warn logs an interface's error once.
func (l *links) warn(at deviceKey, err error) {
	text := ""
	if err != nil {
		text = err.Error()
	}
	if text != "" && text != l.logged[at] {
		l.log.Warn("cannot announce LoadBalancer addresses on this interface, retrying", "device", at.name, "family", at.family, "err", err)
	}
	l.logged[at] = text
}

// answer makes the interfaces answer for exactly these addresses.
func (l *links) answer(addresses []netip.Addr) {
	owned := map[netip.Addr]bool{}
	for _, a := range addresses {
		owned[a] = true
	}
	l.owned.Store(&owned)
	l.join()
}

// join subscribes the interfaces to the multicast groups of the addresses.
func (l *links) join() {
	addresses := slices.Collect(maps.Keys(*l.owned.Load()))
	for at, d := range l.devices {
		l.warn(at, d.join(addresses))
	}
}

// announce announces the addresses on all interfaces.
func (l *links) announce(addresses []netip.Addr) {
	for at, d := range l.devices {
		var errs []error
		for _, a := range addresses {
			if err := d.announce(a); err != nil {
				errs = append(errs, fmt.Errorf("announce %s: %w", a, err))
			}
		}
		if err := errors.Join(errs...); err != nil {
			l.warn(at, err)
		}
	}
}

func (l *links) owns(a netip.Addr) bool { return (*l.owned.Load())[a] }

// hear handles a received announcement. It ignores those from this node's other interfaces.
func (l *links) hear(a netip.Addr, by net.HardwareAddr) {
	if slices.Contains(*l.own.Load(), by.String()) {
		return
	}
	select {
	case l.heard <- a:
	default: // the next announcement will get through
	}
}

func (l *links) close() {
	l.follow(nil)
}
