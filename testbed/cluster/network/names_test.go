package network

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/intstr"

	"github.com/mootkube/moot/testbed/harness"
)

// names has a pod on each node behind several kinds of Service. The pods look up the Services'
// names.
type names struct {
	*harness.Space
	via     string
	service string            // address of the Service
	pods    map[string]string // by node, its pod
	ips     map[string]string // by node, its pod's address
}

// Names looks up every kind of DNS name from a pod on each node. Then it crashes the leader and
// isolates a node. It measures how long the other nodes keep returning the lost node's pod, and
// checks that names resolve on the isolated node. Finally it stalls, kills and restarts a daemon,
// and checks that its node's queries are answered meanwhile.
func Names(ctx context.Context, b *harness.Bed) (err error) {
	n, err := openNames(ctx, b)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, n.close(context.WithoutCancel(ctx))) }()
	if err := n.resolveAll(ctx); err != nil {
		return err
	}
	b.Printf("on every node: Service, headless, SRV, PTR, ExternalName, short names, a stub domain, a forwarded one")
	victim, err := b.OneLeader(ctx, b.Nodes)
	if err != nil {
		return err
	}
	for _, fault := range []func(context.Context, string) error{n.crash, n.isolate, n.silence, n.restart} {
		if err := fault(ctx, victim); err != nil {
			return err
		}
		if err := b.WaitConverged(ctx); err != nil {
			return err
		}
		if err := n.findPods(ctx); err != nil {
			return err
		}
		if err := n.resolveAll(ctx); err != nil {
			return err
		}
		victim = b.Others(victim)[0]
	}
	b.Printf("all names resolve on every node again")
	return nil
}

func openNames(ctx context.Context, b *harness.Bed) (*names, error) {
	s, err := b.NewSpace(ctx, "names", b.Nodes[0])
	if err != nil {
		return nil, err
	}
	n := &names{Space: s, via: b.Nodes[0]}
	c, err := b.Client(n.via)
	if err != nil {
		return nil, err
	}
	app := map[string]string{"app": "web"}
	template := harness.Deployment("web", app, 1).Spec.Template
	template.Spec.TopologySpreadConstraints = nil
	_, err = c.AppsV1().DaemonSets(s.Name).Create(ctx, &appsv1.DaemonSet{
		ObjectMeta: metav1.ObjectMeta{Name: "web"},
		Spec:       appsv1.DaemonSetSpec{Selector: &metav1.LabelSelector{MatchLabels: app}, Template: template},
	}, metav1.CreateOptions{})
	if err != nil {
		return nil, fmt.Errorf("create web: %w", err)
	}
	server := harness.Deployment("corner", map[string]string{"app": "corner"}, 1)
	serve := &server.Spec.Template.Spec.Containers[0]
	serve.Args, serve.ReadinessProbe = []string{"nameserver", ":5353", harness.CornerIP}, nil
	if _, err := c.AppsV1().Deployments(s.Name).Create(ctx, server, metav1.CreateOptions{}); err != nil {
		return nil, fmt.Errorf("create corner: %w", err)
	}
	http := []corev1.ServicePort{{Name: "http", Port: 80, TargetPort: intstr.FromInt32(8080)}}
	var corner string
	for _, svc := range []struct {
		name string
		spec corev1.ServiceSpec
		ip   *string
	}{
		{"web", corev1.ServiceSpec{Selector: app, Ports: http}, &n.service},
		{"all", corev1.ServiceSpec{Selector: app, Ports: http, ClusterIP: corev1.ClusterIPNone}, nil},
		{"away", corev1.ServiceSpec{Type: corev1.ServiceTypeExternalName, ExternalName: "www.corner.test"}, nil},
		{"corner", corev1.ServiceSpec{Selector: map[string]string{"app": "corner"}, Ports: []corev1.ServicePort{
			{Protocol: corev1.ProtocolUDP, Port: 53, TargetPort: intstr.FromInt32(5353)},
		}}, &corner},
	} {
		made, err := c.CoreV1().Services(s.Name).Create(ctx, &corev1.Service{ObjectMeta: metav1.ObjectMeta{Name: svc.name}, Spec: svc.spec}, metav1.CreateOptions{})
		if err != nil {
			return nil, fmt.Errorf("create service %s: %w", svc.name, err)
		}
		if svc.ip != nil {
			*svc.ip = made.Spec.ClusterIP
		}
	}
	_, err = c.CoreV1().ConfigMaps(metav1.NamespaceSystem).Create(ctx, &corev1.ConfigMap{
		ObjectMeta: metav1.ObjectMeta{Name: harness.CustomMap},
		Data: map[string]string{
			"corner.server":    "corner.test:53 {\n    forward . " + corner + "\n}\n",
			"outside.override": "forward outside.test " + corner + "\n",
		},
	}, metav1.CreateOptions{})
	if err != nil {
		return nil, fmt.Errorf("create %s: %w", harness.CustomMap, err)
	}
	if err := s.Settle(ctx, n.via, "corner", b.Nodes); err != nil {
		return nil, err
	}
	return n, n.findPods(ctx)
}

// close also undoes the changes outside the namespace.
func (n *names) close(ctx context.Context) error {
	c, err := n.Client(n.via)
	if err != nil {
		return err
	}
	err = c.CoreV1().ConfigMaps(metav1.NamespaceSystem).Delete(ctx, harness.CustomMap, metav1.DeleteOptions{})
	if err != nil && !harness.Missing(err) {
		return fmt.Errorf("delete %s: %w", harness.CustomMap, err)
	}
	return n.End(ctx, n.via)
}

// findPods waits for a ready pod on every node. After a crash it may have
// another address.
func (n *names) findPods(ctx context.Context) error {
	return n.Eventually(ctx, "a pod on every node", func(ctx context.Context) error {
		n.pods, n.ips = map[string]string{}, map[string]string{}
		for _, via := range n.Nodes { // check every node, because each answers from its own replica
			pods, err := n.Pods(ctx, via, "web")
			if err != nil {
				return err
			}
			there := map[string]string{}
			for _, p := range pods {
				if harness.Ready(p) {
					there[p.Spec.NodeName] = p.Status.PodIP
					n.pods[p.Spec.NodeName], n.ips[p.Spec.NodeName] = p.Name, p.Status.PodIP
				}
			}
			if len(there) != len(n.Nodes) {
				return fmt.Errorf("ready on %v, according to %s", there, via)
			}
		}
		return nil
	})
}

func (n *names) full(name string) string { return name + "." + n.Name + ".svc.cluster.local." }

// query sends a DNS query from the pod on a node.
func (n *names) query(ctx context.Context, node, kind, name string) ([]string, error) {
	out, err := n.PodPlace(node, n.pods[node]).Run(ctx, "query", kind, name)
	if err != nil || out == "" {
		return nil, err
	}
	return strings.Split(out, "\n"), nil
}

func (n *names) answers(ctx context.Context, node, kind, name string, want ...string) error {
	got, err := n.query(ctx, node, kind, name)
	if err != nil {
		return err
	}
	slices.Sort(want)
	if !slices.Equal(got, want) {
		return fmt.Errorf("on %s, %s of %s: %q, want %q", node, kind, name, got, want)
	}
	return nil
}

// headless checks all records that point directly to the pods.
func (n *names) headless(ctx context.Context, node string, on []string) error {
	var addresses, services []string
	for _, other := range on {
		ip := n.ips[other]
		addresses = append(addresses, "A "+ip)
		services = append(services, "SRV 8080 "+n.full(strings.ReplaceAll(ip, ".", "-")+".all"), "and A "+ip)
	}
	if err := n.answers(ctx, node, "A", n.full("all"), addresses...); err != nil {
		return err
	}
	return n.answers(ctx, node, "SRV", "_http._tcp."+n.full("all"), services...)
}

// cluster checks the names that every node resolves itself.
func (n *names) cluster(ctx context.Context, node string) error {
	for _, q := range []struct{ kind, name, want string }{
		{"A", n.full("web"), "A " + n.service},
		{"AAAA", n.full("web"), ""},
		{"A", "web", "A " + n.service},
		{"A", "web." + n.Name, "A " + n.service},
		{"PTR", n.service, "PTR " + n.full("web")},
		{"A", "kubernetes.default.svc", "A 10.43.0.1"},
	} {
		var want []string
		if q.want != "" {
			want = append(want, q.want)
		}
		if err := n.answers(ctx, node, q.kind, q.name, want...); err != nil {
			return err
		}
	}
	if got, err := n.query(ctx, node, "A", n.full("nobody")); err == nil {
		return fmt.Errorf("on %s a name that does not exist is %q", node, got)
	}
	return nil
}

// forwarded checks the names that are forwarded to another server.
func (n *names) forwarded(ctx context.Context, node string) error {
	for _, name := range []string{"www.corner.test", "www.outside.test"} {
		if err := n.answers(ctx, node, "A", name, "A "+harness.CornerIP); err != nil {
			return err
		}
	}
	return n.answers(ctx, node, "A", n.full("away"), "A "+harness.CornerIP, "CNAME www.corner.test.")
}

func (n *names) resolveAll(ctx context.Context) error {
	for _, node := range n.Nodes {
		for _, check := range []func(context.Context, string) error{
			func(ctx context.Context, node string) error { return n.headless(ctx, node, n.Nodes) }, n.cluster, n.forwarded,
		} {
			err := n.Eventually(ctx, "names on "+node, func(ctx context.Context) error { return check(ctx, node) })
			if err != nil {
				return err
			}
		}
	}
	return nil
}

// leftOut waits until a node's answers contain only pods on the given nodes.
func (n *names) leftOut(ctx context.Context, node string, on []string, began time.Time) (took time.Duration, err error) {
	err = n.Every(ctx, 20*time.Millisecond, "pods on "+strings.Join(on, " ")+" alone on "+node, func(ctx context.Context) error {
		return n.headless(ctx, node, on)
	})
	return time.Since(began), err
}

// crash crashes a node and measures how long the others keep returning its pod.
func (n *names) crash(ctx context.Context, victim string) error {
	rest := n.Others(victim)
	began := time.Now()
	if err := n.Crash(ctx, victim); err != nil {
		return err
	}
	var names, listed time.Duration
	var mu sync.Mutex
	g, gctx := errgroup.WithContext(ctx)
	for _, node := range rest {
		g.Go(func() error {
			took, err := n.leftOut(gctx, node, rest, began)
			mu.Lock()
			names = max(names, took)
			mu.Unlock()
			return err
		})
	}
	g.Go(func() error {
		err := n.OutOfService(gctx, rest[0], victim, "all")
		listed = time.Since(began)
		return err
	})
	if err := g.Wait(); err != nil {
		return err
	}
	n.Printf("crash of %s, the leader, to its pod out of every other node's headless answers: %s (EndpointSlice: %s)", victim, harness.Seconds(names), harness.Seconds(listed))
	return n.Start(ctx, victim)
}

// isolate partitions a node from all others.
func (n *names) isolate(ctx context.Context, lone string) error {
	rest := n.Others(lone)
	began := time.Now()
	if err := n.Cut(ctx, []string{lone}, rest); err != nil {
		return err
	}
	var alone, elsewhere time.Duration
	g, gctx := errgroup.WithContext(ctx)
	g.Go(func() (err error) {
		alone, err = n.leftOut(gctx, lone, []string{lone}, began)
		return err
	})
	g.Go(func() (err error) {
		elsewhere, err = n.leftOut(gctx, rest[0], rest, began)
		return err
	})
	if err := g.Wait(); err != nil {
		return err
	}
	if err := n.Holds(ctx, 5*time.Second, "names on "+lone+", which is alone", func(ctx context.Context) error {
		return errors.Join(n.cluster(ctx, lone), n.headless(ctx, lone, []string{lone}))
	}); err != nil {
		return err
	}
	n.Printf("%s isolated: its headless answers have only its own pod after %s, other nodes' answers omit that pod after %s; names resolve on it",
		lone, harness.Seconds(alone), harness.Seconds(elsewhere))
	return n.Heal(ctx)
}

// silence stalls a node's daemon, and then kills it. Clients on the node must still reach DNS and
// the API.
func (n *names) silence(ctx context.Context, node string) error {
	served := func(ctx context.Context) error {
		out, err := n.On(ctx, node, nil, "testbed-web", "query", "--server", harness.DNSIP, "--tries", "1", "--timeout", "500ms", "A", n.full("web"))
		if err == nil && out != "A "+n.service {
			err = fmt.Errorf("answered %q", out)
		}
		if err == nil {
			_, err = n.On(ctx, node, nil, "kubectl", "--server", "https://10.43.0.1", "--request-timeout", "2s", "get", "--raw", "/livez/ping")
		}
		return err
	}
	for _, fault := range []struct {
		what     string
		do, undo func(context.Context, ...string) error
	}{{"SIGSTOP", n.StallDaemon, n.ContinueDaemon}, {"kill -9", n.Kill, n.Start}} {
		if err := fault.do(ctx, node); err != nil {
			return err
		}
		began := time.Now()
		err := n.Eventually(ctx, "DNS and the API on "+node+" after "+fault.what, served)
		took := time.Since(began)
		if err := errors.Join(err, fault.undo(ctx, node)); err != nil {
			return err
		}
		n.Printf("%s of the daemon on %s: other nodes answer its clients' DNS and API requests after %s", fault.what, node, harness.Seconds(took))
		if err := n.WaitConverged(ctx); err != nil {
			return err
		}
	}
	return nil
}

// restart restarts a node's daemon while a client on the node sends queries continuously, without
// retries.
func (n *names) restart(ctx context.Context, node string) error {
	asking, end := context.WithCancel(ctx)
	defer end()
	var asked int
	var failed []error
	g, gctx := errgroup.WithContext(asking)
	g.Go(func() error {
		for gctx.Err() == nil {
			out, err := n.On(ctx, node, nil, "testbed-web", "query", "--server", harness.DNSIP, "--tries", "1", "A", n.full("web"))
			if err == nil && out != "A "+n.service {
				err = fmt.Errorf("answered %q", out)
			}
			asked++
			if err != nil && len(failed) < 10 {
				failed = append(failed, err)
			}
		}
		return nil
	})
	err := n.Stop(ctx, node)
	if err == nil {
		err = n.Holds(ctx, 3*time.Second, "without a daemon", func(context.Context) error { return nil })
	}
	if err == nil {
		err = n.Start(ctx, node)
	}
	end()
	err = errors.Join(err, g.Wait())
	if err != nil {
		return err
	}
	if len(failed) > 0 {
		return fmt.Errorf("SIGTERM and start of %s, %d queries: %w", node, asked, errors.Join(failed...))
	}
	n.Printf("SIGTERM and start of the daemon on %s: %d queries there meanwhile, all answered", node, asked)
	return nil
}
