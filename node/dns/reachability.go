package dns

import (
	"context"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/coredns/caddy"
	"github.com/coredns/coredns/core/dnsserver"
	"github.com/coredns/coredns/plugin"
	mdns "github.com/miekg/dns"
)

// filterDirective is the plugin's name in a Corefile. The daemon adds it; users need not. It must
// not change, because the last good Corefile on disk contains it.
const filterDirective = "wary"

// reachabilityFilter is the CoreDNS plugin that removes pods on suspect and dead nodes from answers
// for the cluster's zones. It runs before the cache, so that it also filters cached answers, and
// after the plugins that rewrite queries.
type reachabilityFilter struct {
	next      plugin.Handler
	zones     plugin.Zones // of the kubernetes plugin in the same server block
	suspicion func(netip.Addr) int
}

// Name is part of plugin.Handler.
func (w *reachabilityFilter) Name() string { return filterDirective }

// ServeDNS is part of plugin.Handler.
func (w *reachabilityFilter) ServeDNS(ctx context.Context, to mdns.ResponseWriter, question *mdns.Msg) (int, error) {
	if w.zones.Matches(question.Question[0].Name) != "" {
		to = &filteringWriter{ResponseWriter: to, zones: w.zones, suspicion: w.suspicion}
	}
	return plugin.NextOrFailure(filterDirective, w.next, ctx, to, question)
}

// filteringWriter filters one answer.
type filteringWriter struct {
	mdns.ResponseWriter
	zones     plugin.Zones
	suspicion func(netip.Addr) int
}

// WriteMsg is part of dns.ResponseWriter.
func (s *filteringWriter) WriteMsg(m *mdns.Msg) error {
	return s.ResponseWriter.WriteMsg(mostReachable(m, s.zones, s.suspicion))
}

// mostReachable removes from an answer the addresses in zones that are less reachable than others
// of the same name, and the SRV records that point to them. If all are equally unreachable they
// stay, because a suspect address is better than none. It does not modify m, which the cache may
// hold, and returns m itself if nothing is removed.
func mostReachable(m *mdns.Msg, zones plugin.Zones, suspicion func(netip.Addr) int) *mdns.Msg {
	ofRecord := func(rr mdns.RR) int {
		addr, ok := addressOf(rr)
		if !ok || zones.Matches(rr.Header().Name) == "" {
			return 0
		}
		return suspicion(addr)
	}
	extra, _ := keepBest(m.Extra, ofRecord)
	targets := map[string]int{} // the best rating among each name's addresses
	for _, rr := range extra {
		d, name := ofRecord(rr), nameOf(rr)
		if least, seen := targets[name]; !seen || d < least {
			targets[name] = d
		}
	}
	answer, dropped := keepBest(m.Answer, func(rr mdns.RR) int {
		if srv, ok := rr.(*mdns.SRV); ok {
			return targets[strings.ToLower(srv.Target)]
		}
		return ofRecord(rr)
	})
	unwanted := map[string]bool{}
	for _, rr := range dropped {
		if srv, ok := rr.(*mdns.SRV); ok {
			unwanted[strings.ToLower(srv.Target)] = true
		}
	}
	extra = slices.DeleteFunc(extra, func(rr mdns.RR) bool { return unwanted[nameOf(rr)] })
	if len(dropped) == 0 && len(extra) == len(m.Extra) {
		return m
	}
	out := *m
	out.Answer, out.Extra = answer, extra
	return &out
}

// keepBest drops the records that are rated worse than another of the same name and type. Both
// results are new slices.
func keepBest(records []mdns.RR, suspicion func(mdns.RR) int) (kept, dropped []mdns.RR) {
	type set struct {
		name string
		kind uint16
	}
	setOf := func(rr mdns.RR) set { return set{nameOf(rr), rr.Header().Rrtype} }
	suspicions, least := make([]int, len(records)), map[set]int{}
	for i, rr := range records {
		suspicions[i] = suspicion(rr) // only once, because the rating may change meanwhile
		if have, seen := least[setOf(rr)]; !seen || suspicions[i] < have {
			least[setOf(rr)] = suspicions[i]
		}
	}
	for i, rr := range records {
		if suspicions[i] > least[setOf(rr)] {
			dropped = append(dropped, rr)
		} else {
			kept = append(kept, rr)
		}
	}
	return kept, dropped
}

func nameOf(rr mdns.RR) string { return strings.ToLower(rr.Header().Name) }

func addressOf(rr mdns.RR) (addr netip.Addr, ok bool) {
	switch rr := rr.(type) {
	case *mdns.A:
		addr, ok = netip.AddrFromSlice(rr.A)
	case *mdns.AAAA:
		addr, ok = netip.AddrFromSlice(rr.AAAA)
	}
	return addr.Unmap(), ok
}

// directives are the names that a Corefile may use, in the order in which their
// plugins see a question.
func directives() []string {
	if slices.Contains(dnsserver.Directives, filterDirective) {
		return dnsserver.Directives
	}
	return slices.Insert(slices.Clone(dnsserver.Directives), slices.Index(dnsserver.Directives, "cache"), filterDirective)
}

// filterPlugin is the plugin's entry in CoreDNS's registry. It must be global, because the registry
// is, and builds plugins only from the text of a Corefile.
var filterPlugin struct {
	once      sync.Once
	err       error
	suspicion atomic.Pointer[func(netip.Addr) int]
}

// registerFilter makes the next load of a Corefile use suspicion. No server may be starting
// meanwhile.
func registerFilter(suspicion func(netip.Addr) int) error {
	filterPlugin.suspicion.Store(&suspicion)
	filterPlugin.once.Do(func() {
		if filterPlugin.err = dnsserver.SetDirectives(directives()); filterPlugin.err == nil {
			plugin.Register(filterDirective, setupFilter)
		}
	})
	return filterPlugin.err
}

func setupFilter(c *caddy.Controller) error {
	c.Next() // the directive itself
	zones := plugin.OriginsFromArgsOrServerBlock(c.RemainingArgs(), c.ServerBlockKeys)
	suspicion := *filterPlugin.suspicion.Load()
	dnsserver.GetConfig(c).AddPlugin(func(next plugin.Handler) plugin.Handler {
		return &reachabilityFilter{next: next, zones: zones, suspicion: suspicion}
	})
	return nil
}
