package announce

import (
	"cmp"
	"hash/fnv"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"github.com/mootkube/moot/sched/loadbalancer"
)

// ReadyAnnotation of a Node holds the start time of the daemon that announces addresses there.
const ReadyAnnotation = "moot.local/load-balancer-announcer"

// Member is a node of the cluster, as this node sees it.
type Member struct {
	Name      string
	StartTime string // start time of its daemon
	Alive     bool
}

// cluster is the input of [choose].
type cluster struct {
	members  []Member
	nodes    []*corev1.Node
	services []*corev1.Service
	// hasEndpoint reports whether a ready endpoint of the Service is on the node.
	hasEndpoint func(s *corev1.Service, node string) bool
}

// choice names the node that announces an address.
type choice struct {
	node string
	from string // the names of all candidates
}

// choose returns the announcing node for each pool address that Services use. It omits addresses
// without a candidate. It also omits a node's own address, even if a pool contains it, because
// announcing it would make that node unreachable.
func choose(c cluster, pool loadbalancer.Pool) map[netip.Addr]choice {
	users := map[netip.Addr][]*corev1.Service{}
	for _, s := range c.services {
		if !loadbalancer.Serves(s) {
			continue
		}
		for _, text := range loadbalancer.Addresses(s) {
			if a, err := netip.ParseAddr(text); err == nil && pool.Contains(a) {
				users[a] = append(users[a], s)
			}
		}
	}
	for _, n := range c.nodes {
		for _, own := range n.Status.Addresses {
			if a, err := netip.ParseAddr(own.Address); err == nil {
				delete(users, a)
			}
		}
	}
	if len(users) == 0 {
		return nil
	}
	pools := c.announcers()
	out := map[netip.Addr]choice{}
	for a, services := range users {
		if from := c.best(a, services, pools); len(from) > 0 {
			out[a] = choice{
				node: slices.MaxFunc(from, func(x, y string) int { return cmp.Compare(weight(x, a), weight(y, a)) }),
				from: strings.Join(from, " "),
			}
		}
	}
	return out
}

// announcers returns the pools of the nodes that announce now.
func (c cluster) announcers() map[string]loadbalancer.Pool {
	startTimes := map[string]string{}
	for _, m := range c.members {
		if m.Alive {
			startTimes[m.Name] = m.StartTime
		}
	}
	out := map[string]loadbalancer.Pool{}
	for _, n := range c.nodes {
		_, excluded := n.Labels[corev1.LabelNodeExcludeBalancers]
		if startTime := startTimes[n.Name]; startTime != "" && startTime == n.Annotations[ReadyAnnotation] && !excluded {
			out[n.Name] = loadbalancer.PoolOf(n)
		}
	}
	return out
}

// best returns, sorted, the nodes that can serve the most of the Services that share an address. A
// Service with the policy Local needs a ready pod on the node.
func (c cluster) best(a netip.Addr, services []*corev1.Service, pools map[string]loadbalancer.Pool) []string {
	var out []string
	most := 1
	for node, pool := range pools {
		if !pool.Contains(a) {
			continue
		}
		answers := 0
		for _, s := range services {
			if s.Spec.ExternalTrafficPolicy != corev1.ServiceExternalTrafficPolicyLocal || c.hasEndpoint(s, node) {
				answers++
			}
		}
		if answers > most {
			most, out = answers, nil
		}
		if answers == most {
			out = append(out, node)
		}
	}
	slices.Sort(out)
	return out
}

// weight returns a node's weight for an address. The highest wins (rendezvous hashing), so a node
// that joins or leaves affects no other choice.
func weight(node string, a netip.Addr) uint64 {
	hash := fnv.New64a()
	_, _ = hash.Write([]byte(node + " " + a.String()))
	// Mix the bits: the last bytes barely affect FNV's upper bits, which decide the order.
	x := hash.Sum64()
	x ^= x >> 33
	x *= 0xff51afd7ed558ccd
	return x ^ x>>33
}
