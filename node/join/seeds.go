package join

import (
	"context"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"sync/atomic"
	"time"
)

const (
	lookupWithin = 5 * time.Second
	lookupEvery  = time.Minute      // DNS records may change
	lookupRetry  = 10 * time.Second // until the name has resolved once
	maxSeeds     = 16               // addresses used per name
)

// Seeds are the addresses at which a member looks for others after losing contact: the members'
// addresses when it joined, and an address from the user in case the cluster has moved.
type Seeds struct {
	Known []netip.AddrPort
	Given string // host:port, where the host may be a name; empty for none
	Log   *slog.Logger
	// Lookup resolves a name; nil for the host's resolver.
	Lookup func(ctx context.Context, network, host string) ([]netip.Addr, error)

	given atomic.Pointer[[]netip.AddrPort]
}

// All returns the currently known addresses. It does not block.
func (s *Seeds) All() []netip.AddrPort {
	if at, err := netip.ParseAddrPort(s.Given); err == nil {
		return slices.Concat(s.Known, []netip.AddrPort{at})
	}
	if given := s.given.Load(); given != nil {
		return slices.Concat(s.Known, *given)
	}
	return s.Known
}

// Run resolves the given host name periodically. It returns when ctx ends, or immediately if there
// is no name to resolve.
func (s *Seeds) Run(ctx context.Context) {
	if _, err := netip.ParseAddrPort(s.Given); err == nil || s.Given == "" {
		return
	}
	host, text, err := net.SplitHostPort(s.Given)
	port, portErr := strconv.ParseUint(text, 10, 16)
	if err != nil || portErr != nil {
		s.Log.Warn("ignoring --join: it is not host:port", "join", s.Given)
		return
	}
	lookup := s.Lookup
	if lookup == nil {
		lookup = net.DefaultResolver.LookupNetIP
	}
	for logged := false; ; {
		attempt, cancel := context.WithTimeout(ctx, lookupWithin)
		ips, err := lookup(attempt, "ip", host)
		cancel()
		wait := lookupEvery
		switch {
		case err == nil:
			found := make([]netip.AddrPort, 0, len(ips))
			for _, ip := range ips[:min(len(ips), maxSeeds)] {
				found = append(found, netip.AddrPortFrom(ip.Unmap(), uint16(port)))
			}
			s.given.Store(&found)
		case ctx.Err() != nil:
			return
		default:
			if s.given.Load() == nil {
				wait = lookupRetry
			}
			if !logged {
				s.Log.Warn("the name given as --join does not resolve, trying again", "join", s.Given, "err", err)
			}
			logged = true
		}
		timer := time.NewTimer(wait)
		select {
		case <-timer.C:
		case <-ctx.Done():
			timer.Stop()
			return
		}
	}
}
