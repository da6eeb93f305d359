package network

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/intstr"

	"github.com/mootkube/moot/testbed"
	"github.com/mootkube/moot/testbed/harness"
)

// Service addresses that belong to no machine and are reached through a route.
const (
	balancedIP = "203.0.113.10" // of the main Service
	edgeIP     = "203.0.113.11"
	fencedIP   = "203.0.113.12"
	externalIP = "198.51.100.20"
)

const (
	backends = 6
	// served is how long a check waits for its change to take effect.
	served = 20 * time.Second
)

// shop is a Deployment behind a Service of every kind, and clients of it
// everywhere.
type shop struct {
	*harness.Space
	via     string // whose API is used
	tries   int    // requests per address and client location
	even    int    // requests to measure the distribution
	machine *testbed.Machine
	asker   string // a pod, on the last node
	pod     harness.Place
	outside harness.Place
	hosts   []harness.Place // the nodes
	addrs   map[string]netip.Addr
}

// Services sends requests to a Deployment of six pods through every kind of Service: from a pod,
// from every node and from outside. It records failures and continues.
func Services(ctx context.Context, b *harness.Bed, tries, even int) error {
	s, err := openShop(ctx, b, tries, even)
	if err != nil {
		return err
	}
	return errors.Join(b.CheckAll(ctx, s.parts()), s.End(ctx, s.via))
}

func (s *shop) parts() []harness.Check {
	return []harness.Check{
		{What: "through every address, from everywhere", Try: s.everywhere},
		{What: "packets between pods", Try: s.secret},
		{What: "spread evenly", Try: s.evenly},
		{What: "several ports by name", Try: s.ports},
		{What: "session affinity", Try: s.sticky},
		{What: "externalTrafficPolicy Local", Try: s.edge},
		{What: "internalTrafficPolicy Local", Try: s.inner},
		{What: "source ranges", Try: s.fenced},
		{What: "headless", Try: s.headless},
		{What: "a pod through its own Service", Try: s.hairpin},
		{What: "a backend on the host's network", Try: s.hosted},
		{What: "one port, two ways to a pod", Try: s.twoWays},
		{What: "no endpoints", Try: s.empty},
		{What: "type changed in place", Try: s.turn},
		{What: "SCTP", Try: s.sctp},
		{What: "every API server to every pod", Try: s.proxied},
		{What: "every API server to a webhook", Try: s.hooked},
		{What: "addresses of nodes", Try: s.nodes},
	}
}

func openShop(ctx context.Context, b *harness.Bed, tries, even int) (*shop, error) {
	sp, err := b.NewSpace(ctx, "services", b.Nodes[0])
	if err != nil {
		return nil, err
	}
	last := b.Nodes[len(b.Nodes)-1]
	s := &shop{
		Space: sp, via: b.Nodes[0], tries: tries, even: even,
		asker: "asker", pod: sp.PodPlace(last, "asker"), addrs: map[string]netip.Addr{},
	}
	for _, node := range b.Nodes {
		s.hosts = append(s.hosts, b.NodePlace(node))
		if s.addrs[node], err = b.Addr(node); err != nil {
			return nil, err
		}
	}
	if s.machine, err = b.Machine(ctx, "outside"); err != nil {
		return nil, err
	}
	s.outside = machinePlace(s.machine)
	c, err := b.Client(s.via)
	if err != nil {
		return nil, err
	}
	d := harness.Deployment("web", map[string]string{"app": "web"}, backends)
	serve := &d.Spec.Template.Spec.Containers[0]
	serve.Args = []string{"serve", "--addr", ":8080,:9090"}
	serve.Ports = []corev1.ContainerPort{
		{Name: "http", ContainerPort: 8080}, {Name: "other", ContainerPort: 9090},
		{Name: "datagrams", ContainerPort: 8080, Protocol: corev1.ProtocolUDP},
	}
	if _, err := c.AppsV1().Deployments(s.Name).Create(ctx, d, metav1.CreateOptions{}); err != nil {
		return nil, fmt.Errorf("deploy web: %w", err)
	}
	if err := s.runPod(ctx, s.asker, last, nil); err != nil {
		return nil, err
	}
	if err := s.Settle(ctx, s.via, "web", b.Nodes); err != nil {
		return nil, err
	}
	return s, s.podReady(ctx, s.asker)
}

// runPod creates a web app pod on a node, after applying change to its spec.
func (s *shop) runPod(ctx context.Context, name, node string, change func(*corev1.PodSpec)) error {
	c, err := s.Client(s.via)
	if err != nil {
		return err
	}
	spec := harness.Deployment(name, map[string]string{"app": name}, 1).Spec.Template.Spec
	spec.NodeName, spec.TopologySpreadConstraints = node, nil
	if change != nil {
		change(&spec)
	}
	_, err = c.CoreV1().Pods(s.Name).Create(ctx, &corev1.Pod{
		ObjectMeta: metav1.ObjectMeta{Name: name, Labels: map[string]string{"app": name}}, Spec: spec,
	}, metav1.CreateOptions{})
	if err != nil {
		return fmt.Errorf("run pod %s: %w", name, err)
	}
	return nil
}

func (s *shop) podReady(ctx context.Context, name string) error {
	c, err := s.Client(s.via)
	if err != nil {
		return err
	}
	return s.Eventually(ctx, "pod "+name, func(ctx context.Context) error {
		p, err := c.CoreV1().Pods(s.Name).Get(ctx, name, metav1.GetOptions{})
		if err == nil && !harness.Ready(*p) {
			err = fmt.Errorf("it is not ready: %s", p.Status.Phase)
		}
		return err
	})
}

// expose creates a Service that maps port 80 to port 8080 of the labelled pods, after applying
// change. It returns the created object.
func (s *shop) expose(ctx context.Context, name, app string, kind corev1.ServiceType, change func(*corev1.ServiceSpec)) (*corev1.Service, error) {
	c, err := s.Client(s.via)
	if err != nil {
		return nil, err
	}
	svc := &corev1.Service{ObjectMeta: metav1.ObjectMeta{Name: name}, Spec: corev1.ServiceSpec{
		Type: kind, Selector: map[string]string{"app": app},
		Ports: []corev1.ServicePort{{Name: "http", Port: 80, TargetPort: intstr.FromInt32(8080)}},
	}}
	if change != nil {
		change(&svc.Spec)
	}
	if svc, err = c.CoreV1().Services(s.Name).Create(ctx, svc, metav1.CreateOptions{}); err != nil {
		return nil, fmt.Errorf("create service %s: %w", name, err)
	}
	return svc, nil
}

// balanced gives a Service an address, like a cloud load balancer. The external machine needs a
// route to it.
func (s *shop) balanced(ctx context.Context, svc *corev1.Service, ip string) error {
	return s.patchService(ctx, svc.Name, fmt.Sprintf(`{"status":{"loadBalancer":{"ingress":[{"ip":%q}]}}}`, ip), "status")
}

func (s *shop) patchService(ctx context.Context, name, patch string, subresources ...string) error {
	c, err := s.Client(s.via)
	if err != nil {
		return err
	}
	_, err = c.CoreV1().Services(s.Name).Patch(ctx, name, types.MergePatchType, []byte(patch), metav1.PatchOptions{}, subresources...)
	if err != nil {
		return fmt.Errorf("patch service %s: %w", name, err)
	}
	return nil
}

// route adds a route on the external machine to an address through a node.
func (s *shop) route(ip, node string) error {
	addr, err := netip.ParseAddr(ip)
	if err != nil {
		return err
	}
	return s.machine.Route(netip.PrefixFrom(addr, addr.BitLen()), s.addrs[node])
}

// soon waits until a check's change takes effect. It has a separate, short timeout, because a delay
// is a failure and other checks are waiting.
func (s *shop) soon(ctx context.Context, what string, try func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, served)
	defer cancel()
	return s.Eventually(ctx, what, try)
}

// soonAnswered waits until all addresses respond to a client location.
func (s *shop) soonAnswered(ctx context.Context, from harness.Place, udp bool, addresses ...string) error {
	return s.soon(ctx, "served to "+from.Name, func(ctx context.Context) error {
		reports, err := from.Ask(ctx, harness.Question{Tries: 2, UDP: udp, Timeout: time.Second}, addresses...)
		if err != nil {
			return err
		}
		return from.Answered(reports)
	})
}

// nodePorts are the addresses of a node port, one for each node.
func (s *shop) nodePorts(port int32) []string {
	var out []string
	for _, node := range s.Nodes {
		out = append(out, harness.HostPort(s.addrs[node].String(), port))
	}
	return out
}
