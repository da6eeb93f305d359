package preflight

import (
	"fmt"
	"net/netip"

	"github.com/vishvananda/netlink"

	"github.com/mootkube/moot/node/config"
	"github.com/mootkube/moot/sched/loadbalancer"
)

// checkPool checks whether the address pool contains addresses that machines already use.
func checkPool(cfg config.Config) Finding {
	var routers []netip.Addr
	routes, err := netlink.RouteList(nil, netlink.FAMILY_ALL)
	for _, r := range routes {
		if gateway, ok := routerOf(r); ok {
			routers = append(routers, gateway)
		}
	}
	if err != nil {
		return Finding{Name: "load-balancer-pool", Severity: Warn, Detail: fmt.Sprintf("list routes: %v", err)}
	}
	return findingOfPool(&cfg.LoadBalancerPool, cfg.NodeIPs(), routers)
}

// routerOf returns the gateway of a default route. The gateways of other routes may be nodes that
// route to their pods.
func routerOf(r netlink.Route) (netip.Addr, bool) {
	if r.Dst != nil {
		if ones, _ := r.Dst.Mask.Size(); ones > 0 {
			return netip.Addr{}, false
		}
	}
	gateway, ok := netip.AddrFromSlice(r.Gw)
	return gateway.Unmap(), ok
}

func findingOfPool(pool *loadbalancer.Pool, own, routers []netip.Addr) Finding {
	f := Finding{Name: "load-balancer-pool", Severity: OK, Detail: pool.String()}
	if pool.Empty() {
		f.Detail = "none"
	}
	const hint = "give addresses that no machine has and that DHCP does not hand out"
	for _, a := range own {
		if pool.Contains(a) {
			f.Severity, f.Detail, f.Hint = Warn, fmt.Sprintf("%s has this machine's address %s, which no Service gets", pool, a), hint
		}
	}
	for _, a := range routers {
		if pool.Contains(a) {
			f.Severity, f.Detail, f.Hint = Fail, fmt.Sprintf("%s has the address %s of a router: the network would lose it to a Service", pool, a), hint
		}
	}
	return f
}
