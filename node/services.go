package node

import (
	"context"
	"net/netip"
	"slices"
	"strconv"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/mootkube/moot/gossip"
	"github.com/mootkube/moot/node/config"
	"github.com/mootkube/moot/node/control"
	"github.com/mootkube/moot/node/dns"
	mootnet "github.com/mootkube/moot/node/net"
	"github.com/mootkube/moot/node/net/announce"
	"github.com/mootkube/moot/node/net/balance"
	"github.com/mootkube/moot/node/net/ports"
	"github.com/mootkube/moot/node/net/proxy"
	"github.com/mootkube/moot/node/pki"
	"github.com/mootkube/moot/node/preflight"
	"github.com/mootkube/moot/sched/loadbalancer"
)

// apiService and dnsService name the node-local Services, which every daemon serves itself.
func apiService() types.NamespacedName {
	return types.NamespacedName{Namespace: metav1.NamespaceDefault, Name: "kubernetes"}
}

func dnsService() types.NamespacedName { return dns.Service() }

// proxyComponent runs the Service proxy with this node's view of member health. The returned
// channel receives the chosen implementation once.
func (n *Node) proxyComponent(keys *pki.Bundle, agent *gossip.Agent) (component, <-chan proxy.Serving, error) {
	cfg := proxy.DefaultConfig()
	cfg.NodeName, cfg.NodeIPs, cfg.ClusterCIDRs = n.cfg.NodeName, n.cfg.NodeIPs(), n.cfg.ClusterCIDR.All()
	cfg.Kubeconfig, cfg.PodKubeconfig, cfg.Mode, cfg.Log = keys.Proxy, keys.Admin, n.cfg.ServiceProxy, n.log
	cfg.XDP, cfg.Memory = n.cfg.ServiceXDP, preflight.MemoryBytes()
	cfg.Overlay = mootnet.Links()
	var api []netip.AddrPort
	for _, ip := range n.cfg.NodeIPs() {
		api = append(api, netip.AddrPortFrom(ip, n.cfg.APIAddr().Port()))
	}
	cfg.NodeLocal = []balance.NodeLocalService{{Service: apiService(), Own: api, Serving: true}, {Service: dnsService()}}
	cfg.Unreachable = func() map[string]proxy.Reachability { return unreachableMembers(agent.Members()) }
	cfg.DeadAPIs = func() []netip.AddrPort { return deadAPIs(agent.Members()) }
	p, err := proxy.New(cfg)
	if err != nil {
		return component{}, nil, err
	}
	n.services = p
	serving := make(chan proxy.Serving, 1)
	return component{name: "services", stopWithin: quickStop, run: func(ctx context.Context, ready func()) error {
		changed, cancel := agent.Subscribe()
		defer cancel()
		return p.Run(ctx, changed, func(s proxy.Serving) {
			n.board.update(func(st *control.Status) { st.Services = s })
			serving <- s
			ready()
		})
	}}, serving, nil
}

// portsComponent reserves this node's ports for LoadBalancer Services.
func (n *Node) portsComponent(keys *pki.Bundle) (component, error) {
	cfg := ports.Config{
		Mode: n.cfg.LoadBalancerMode(), NodeName: n.cfg.NodeName, NodeIPs: n.cfg.NodeIPs(), Log: n.log,
		Kubeconfig: keys.Admin, // a kubelet may not read other Nodes
	}
	for _, number := range []int{n.cfg.APIPort, n.cfg.Port, config.KubeletPort, n.cfg.OverlayPort, n.cfg.EncryptionPort} {
		for _, protocol := range []corev1.Protocol{corev1.ProtocolTCP, corev1.ProtocolUDP} {
			cfg.Never = append(cfg.Never, loadbalancer.Port{Protocol: protocol, Number: int32(number)})
		}
	}
	holder, err := ports.New(cfg)
	if err != nil {
		return component{}, err
	}
	return component{name: "ports of Services", stopWithin: quickStop, run: func(ctx context.Context, ready func()) error {
		ready() // Services wait for it anyway
		return holder.Run(ctx)
	}}, nil
}

// announceComponent announces the addresses of this node's LoadBalancer pool. It must start after
// the Service proxy is ready.
func (n *Node) announceComponent(keys *pki.Bundle, agent *gossip.Agent) (component, error) {
	announcer, err := announce.New(announce.Config{
		NodeName: n.cfg.NodeName, Pool: n.cfg.LoadBalancerPool, Kubeconfig: keys.Admin, Log: n.log,
		Members: func() []announce.Member { return announcersOf(agent.Members()) },
		Devices: func() ([]string, error) { return balance.Uplinks(mootnet.Links()) },
	})
	if err != nil {
		return component{}, err
	}
	return component{name: announceName, stopWithin: quickStop, run: func(ctx context.Context, ready func()) error {
		changed, cancel := agent.Subscribe()
		defer cancel()
		ready() // the other nodes announce them meanwhile
		return announcer.Run(ctx, changed)
	}}, nil
}

// announcersOf counts only members that are alive. A stalled machine still forwards packets, but its
// daemon answers no ARP requests, and any other node can forward them too.
func announcersOf(members []gossip.Member) []announce.Member {
	out := make([]announce.Member, 0, len(members))
	for _, m := range members {
		out = append(out, announce.Member{
			Name: m.Name, StartTime: strconv.FormatUint(uint64(m.StartTime), 36), Alive: m.Self || m.State == gossip.StateAlive,
		})
	}
	return out
}

// unreachableMembers returns the members that do not answer or have left. Of those whose machine
// answers, only the daemon should get no traffic.
func unreachableMembers(members []gossip.Member) map[string]proxy.Reachability {
	out := map[string]proxy.Reachability{}
	for _, m := range members {
		switch {
		case m.Self:
		case m.Reachable:
			out[m.Name] = proxy.Stalled
		case m.State == gossip.StateSuspect, m.State == gossip.StateStalled:
			out[m.Name] = proxy.Suspect
		case slices.Contains([]gossip.State{gossip.StateDead, gossip.StateLeft}, m.State):
			out[m.Name] = proxy.Dead
		}
	}
	return out
}

// deadAPIs returns the API addresses of members that this daemon saw stall or die, except addresses that a
// live member uses.
func deadAPIs(members []gossip.Member) []netip.AddrPort {
	var out []netip.AddrPort
	alive := apiServers(members)
	for _, m := range members {
		if (m.State == gossip.StateDead || m.State == gossip.StateStalled) && !m.Unheard && m.API.IsValid() && !slices.Contains(alive, m.API) {
			out = append(out, m.API)
		}
	}
	return out
}
