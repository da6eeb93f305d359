package ports

import (
	"maps"
	"net/netip"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/mootkube/moot/sched/loadbalancer"
)

// quietFor is how long a port must be free after another program used it.
const quietFor = time.Minute

// use is the state of a port that a Service wants.
type use int

const (
	reserved use = iota // by a socket
	served              // by a pod of the Service, on the host's network
	refused             // a pod outside the Service uses it as hostPort
)

// wanted returns the state of each port that Services want on a node with these pods. Services with
// an address from the pool want no ports.
func wanted(pool loadbalancer.Pool, services []*corev1.Service, pods []*corev1.Pod) map[loadbalancer.Port]use {
	by := map[loadbalancer.Port][]*corev1.Service{}
	for _, s := range services {
		if loadbalancer.Serves(s) && !pool.Serves(s) {
			for _, p := range loadbalancer.PortsOf(s) {
				by[p] = append(by[p], s)
			}
		}
	}
	out := map[loadbalancer.Port]use{}
	for p, services := range by {
		out[p] = reserved
		for _, pod := range pods {
			switch {
			case !hasHostPort(pod, p):
			case !slices.ContainsFunc(services, func(s *corev1.Service) bool { return selects(s, pod) }):
				out[p] = refused
			case pod.Spec.HostNetwork:
				out[p] = max(out[p], served)
			}
		}
	}
	return out
}

func hasHostPort(pod *corev1.Pod, p loadbalancer.Port) bool {
	return slices.ContainsFunc(slices.Concat(pod.Spec.InitContainers, pod.Spec.Containers), func(c corev1.Container) bool {
		return slices.ContainsFunc(c.Ports, func(port corev1.ContainerPort) bool {
			return port.HostPort == p.Number && port.Protocol == p.Protocol
		})
	})
}

func selects(s *corev1.Service, pod *corev1.Pod) bool {
	return s.Namespace == pod.Namespace && len(s.Spec.Selector) > 0 &&
		labels.SelectorFromSet(s.Spec.Selector).Matches(labels.Set(pod.Labels))
}

// table holds the reservations of this node.
type table struct {
	addrs        []netip.Addr
	never        []loadbalancer.Port // the daemon's own ports
	start        time.Time           // boot time of the machine
	reservations map[loadbalancer.Port]reservation
	// used is when another program was last seen using a wanted port.
	used map[loadbalancer.Port]time.Time
}

// sync reserves the wanted ports that are free, releases all others, and returns the ports that
// Services can use. before is the Node's annotation; it lists the ports that were free when the
// daemon stopped.
func (t *table) sync(now time.Time, want map[loadbalancer.Port]use, before string) (have []loadbalancer.Port) {
	for p, r := range t.reservations {
		if u, ok := want[p]; !ok || u != reserved {
			r.release()
			delete(t.reservations, p)
		}
	}
	maps.DeleteFunc(t.used, func(p loadbalancer.Port, _ time.Time) bool { _, ok := want[p]; return !ok })
	for p, u := range want {
		if !slices.Contains(t.never, p) && (u == served || u == reserved && t.reserve(now, p, loadbalancer.HasPort(before, p))) {
			have = append(have, p)
		}
	}
	return have
}

// reserve reports whether the port is reserved now.
func (t *table) reserve(now time.Time, p loadbalancer.Port, before bool) bool {
	if t.reservations[p] != nil {
		return true
	}
	last, seen := t.used[p]
	if !seen {
		last = t.start
	}
	if !before && now.Sub(last) < quietFor { // the previous user may only be restarting
		if probe(t.addrs, p) != nil {
			t.used[p] = now
		}
		return false
	}
	r, err := reserve(t.addrs, p)
	if err != nil {
		t.used[p] = now
		return false
	}
	delete(t.used, p)
	t.reservations[p] = r
	return true
}

// close releases all ports.
func (t *table) close() {
	for _, r := range t.reservations {
		r.release()
	}
	clear(t.reservations)
}
