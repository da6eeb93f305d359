package ebpf

import (
	"fmt"
	"net/netip"
	"slices"
	"time"
)

// Protocol is an IP protocol number.
type Protocol uint8

// The protocols that are balanced.
const (
	TCP Protocol = 6
	UDP Protocol = 17
)

func (p Protocol) String() string {
	switch p {
	case TCP:
		return "TCP"
	case UDP:
		return "UDP"
	}
	return fmt.Sprintf("protocol %d", uint8(p))
}

// Side is where a connection comes from.
type Side uint8

// The sides.
const (
	Inside  Side = 0 // sockets on this node: pods and the host
	Outside Side = 1 // packets that reach this node from elsewhere
	Standby Side = 2 // sockets on this node while its daemon is silent; see [Service.Daemon]
)

// Frontend is an address that clients connect to. The unspecified address stands for every address
// given to [Balancer.SetAddresses], which makes a NodePort.
type Frontend struct {
	Addr     netip.AddrPort
	Protocol Protocol
	Side     Side
}

func (f Frontend) String() string {
	side := "inside"
	switch f.Side {
	case Outside:
		side = "outside"
	case Standby:
		side = "inside, as standby"
	}
	return fmt.Sprintf("%s %s from %s", f.Protocol, f.Addr, side)
}

// Backend is an endpoint that receives a frontend's traffic.
type Backend struct {
	Addr  netip.AddrPort
	Local bool // runs on this node, so the client's address need not be translated
}

// Service holds the backends and options of a frontend: one port of one Service in one address
// family.
type Service struct {
	Name     string    // "namespace/name:port", for messages
	Backends []Backend // receive new connections; the order does not matter
	// Draining lists the backends that still answer; it may overlap with Backends. External UDP
	// flows stay with such a backend. TCP connections always stay with theirs.
	Draining []Backend
	// Affinity is how long after its last connection a client still gets the same backend, in whole
	// seconds. 0 turns affinity off.
	Affinity time.Duration
	// Drop makes a frontend without backends drop packets. Otherwise it rejects them.
	Drop bool
	// Sources, if not empty, lists the only external clients that are allowed.
	Sources []netip.Prefix
	// NoMaglev omits the Maglev table of an outside frontend, which saves 2 KB or more. Then most
	// clients get another backend for their next connection when the backends change, and nodes may
	// choose different backends for the same client.
	NoMaglev bool
	// Daemon marks an inside frontend whose backends are this process. While its
	// [Balancer.Heartbeat] has expired, sockets use the same frontend's [Standby], if it exists.
	Daemon bool
}

// maxBackends is the limit for one frontend: the size of the largest Maglev table.
const maxBackends = 65521

// canonical reports whether at has an address and a port, no zone, and is not IPv4-mapped.
func canonical(at netip.AddrPort) bool {
	return at.IsValid() && at.Port() != 0 && at.Addr().Zone() == "" && !at.Addr().Is4In6()
}

// valid returns an error if the frontend or service is invalid, or they do not match.
func valid(f Frontend, s Service) error {
	if err := f.valid(); err != nil {
		return err
	}
	for _, b := range slices.Concat(s.Backends, s.Draining) {
		if !canonical(b.Addr) || b.Addr.Addr().IsUnspecified() || b.Addr.Addr().Is4() != f.Addr.Addr().Is4() {
			return fmt.Errorf("frontend %s: backend %s: not an address and port of its family", f, b.Addr)
		}
	}
	if len(s.Backends) > maxBackends {
		return fmt.Errorf("frontend %s: %d backends, more than %d", f, len(s.Backends), maxBackends)
	}
	if len(s.Sources) > 0 && f.Side != Outside {
		return fmt.Errorf("frontend %s: source ranges apply only to outside frontends", f)
	}
	for _, p := range s.Sources {
		if !p.IsValid() {
			return fmt.Errorf("frontend %s: source %s: not a range of addresses", f, p)
		}
	}
	if s.Affinity < 0 {
		return fmt.Errorf("frontend %s: affinity %s: negative", f, s.Affinity)
	}
	return nil
}

func (f Frontend) valid() error {
	if !canonical(f.Addr) {
		return fmt.Errorf("frontend %s: not an address and port", f)
	}
	if f.Protocol != TCP && f.Protocol != UDP {
		return fmt.Errorf("frontend %s: only TCP and UDP are balanced", f)
	}
	if f.Side > Standby {
		return fmt.Errorf("frontend %s %s: side %d unknown", f.Protocol, f.Addr, f.Side)
	}
	return nil
}
