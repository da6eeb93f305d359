package node

import (
	"context"
	"fmt"

	"github.com/mootkube/moot/ebpf"
	"github.com/mootkube/moot/node/net/policy"
	"github.com/mootkube/moot/node/net/proxy"
	"github.com/mootkube/moot/node/pki"
	"github.com/mootkube/moot/node/preflight"
)

// policyComponent enforces NetworkPolicies for this node's pods. The returned function gives a
// warning if some are not enforced.
func (n *Node) policyComponent(keys *pki.Bundle, serving <-chan proxy.Serving) (component, func() string, error) {
	if !n.cfg.EnforcesPolicies() {
		return component{name: "network policies", stopWithin: quickStop, run: func(ctx context.Context, ready func()) error {
			if err := ebpf.RemoveFilters(); err != nil { // left by a start with other settings
				n.log.Warn("could not remove old filters; NetworkPolicies may still apply to some pods", "err", err)
			}
			ready()
			<-ctx.Done()
			return nil
		}}, func() string { return "" }, nil
	}
	agent, err := policy.New(policy.Config{
		NodeName: n.cfg.NodeName, Kubeconfig: keys.Admin, Socket: n.cfg.PolicySocket(), Pins: proxy.DefaultConfig().Pins, Log: n.log,
		Memory: preflight.MemoryBytes(),
		Unsupported: func(ctx context.Context) string {
			select {
			case s := <-serving:
				return unsupported(s)
			case <-ctx.Done():
				return ""
			}
		},
	})
	if err != nil {
		return component{}, nil, err
	}
	return component{name: "network policies", stopWithin: quickStop, run: func(ctx context.Context, ready func()) error {
		ready() // new pods wait for the agent anyway
		return agent.Run(ctx)
	}}, agent.Warning, nil
}

// unsupported returns why this Service proxy prevents enforcing policies, or "" if it does not.
func unsupported(s proxy.Serving) string {
	switch s.Mode {
	case proxy.EBPF:
		return ""
	case proxy.None:
		return "another program serves Services here, so Moot cannot see the real destinations of pod traffic"
	}
	why := fmt.Sprintf("they need Services served by eBPF, not by kube-proxy (%s)", s.Mode)
	if s.Why != "" {
		why += ": " + s.Why
	}
	return why
}
