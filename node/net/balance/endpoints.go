package balance

import (
	"net/netip"

	"k8s.io/apimachinery/pkg/types"
	"k8s.io/kubernetes/pkg/proxy"

	"github.com/mootkube/moot/ebpf"
)

// condition is the last known state of an endpoint.
type condition struct {
	usable      bool // accepts new connections or is draining
	terminating bool
}

// endpoints holds the last known state of a Service's endpoints, by address and protocol.
type endpoints map[ebpf.Target]condition

// add records the endpoints of one port.
func (e endpoints) add(protocol ebpf.Protocol, list []proxy.Endpoint) {
	for _, ep := range list {
		addr, err := netip.ParseAddr(ep.IP())
		if err != nil || ep.Port() < 1 || ep.Port() > 65535 {
			continue
		}
		target := ebpf.Target{Addr: netip.AddrPortFrom(addr.Unmap(), uint16(ep.Port())), Protocol: protocol}
		have := e[target]
		e[target] = condition{
			usable:      have.usable || ep.IsReady() || ep.IsServing(),
			terminating: have.terminating || ep.IsTerminating(),
		}
	}
}

// ended lists the endpoints whose sockets must be closed. A UDP socket does not notice when its
// backend stops, so it is closed as soon as the endpoint is unusable; kube-proxy deletes such flows
// too. A TCP connection drains: it is closed only when a terminating pod has disappeared.
func ended(before, now endpoints) []ebpf.Target {
	var out []ebpf.Target
	for target, was := range before {
		is, there := now[target]
		switch {
		case target.Protocol == ebpf.UDP && was.usable && !is.usable:
			out = append(out, target)
		case target.Protocol == ebpf.TCP && !there && was.terminating:
			out = append(out, target)
		}
	}
	return out
}

// notInUse returns the targets that are not an endpoint of any Service.
func notInUse(targets []ebpf.Target, all map[types.NamespacedName]endpoints) []ebpf.Target {
	var out []ebpf.Target
	for _, t := range targets {
		used := false
		for _, e := range all {
			if c, ok := e[t]; ok && (c.usable || t.Protocol == ebpf.TCP) {
				used = true
				break
			}
		}
		if !used {
			out = append(out, t)
		}
	}
	return out
}
