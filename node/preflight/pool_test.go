package preflight

import (
	"net"
	"net/netip"
	"strings"
	"testing"

	"github.com/vishvananda/netlink"

	"github.com/mootkube/moot/sched/loadbalancer"
)

func TestRoutersAreThoseOfDefaultRoutes(t *testing.T) {
	gateway := net.IPv4(192, 0, 2, 1)
	for to, want := range map[string]bool{"": true, "0.0.0.0/0": true, "10.42.1.0/24": false} {
		r := netlink.Route{Gw: gateway}
		if to != "" {
			_, r.Dst, _ = net.ParseCIDR(to)
		}
		if got, ok := routerOf(r); ok != want || ok && got != netip.MustParseAddr("192.0.2.1") {
			t.Errorf("route to %q: %s, %t", to, got, ok)
		}
	}
}

func TestPoolsWithAddressesOfMachines(t *testing.T) {
	own, router := []netip.Addr{netip.MustParseAddr("192.0.2.11")}, []netip.Addr{netip.MustParseAddr("192.0.2.1")}
	for text, want := range map[string]struct {
		severity Severity
		detail   string
	}{
		"":                      {OK, "none"},
		"192.0.2.50-192.0.2.60": {OK, "192.0.2.50-192.0.2.60"},
		"192.0.2.8/29":          {Warn, "this machine's address 192.0.2.11"},
		"192.0.2.0/24":          {Fail, "the address 192.0.2.1 of a router"},
	} {
		var pool loadbalancer.Pool
		if err := pool.Set(text); err != nil {
			t.Fatal(err)
		}
		if f := findingOfPool(&pool, own, router); f.Severity != want.severity || !strings.Contains(f.Detail, want.detail) {
			t.Errorf("%q: %+v, want %+v", text, f, want)
		}
	}
}
