package restart

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"slices"
	"sync"
	"time"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/intstr"

	"github.com/mootkube/moot/testbed"
	"github.com/mootkube/moot/testbed/harness"
)

// Drop injects one fault after another while clients send requests continuously, and prints what
// they noticed. Graceful pod termination and daemon restarts must not fail any connection. When a
// node dies, errors for longer than promised are reported, and errors for longer than bound fail
// the scenario. Clients without persistent connections open rate connections a second.
func Drop(ctx context.Context, b *harness.Bed, bound time.Duration, rate int) error {
	return underClients(ctx, b, bound, rate, (*drop).faults)
}

// underClients starts the clients and tries each of the faults.
func underClients(ctx context.Context, b *harness.Bed, bound time.Duration, rate int, faults func(*drop) []fault) error {
	ctx, cancel := context.WithCancel(ctx)
	d, err := openDrop(ctx, b, rate)
	if d != nil {
		defer d.running.Wait()
	}
	defer cancel()
	if err != nil {
		return err
	}
	var failed []error
	for _, f := range faults(d) {
		if err := d.tryFault(ctx, f, bound); err != nil {
			failed = append(failed, fmt.Errorf("%s: %w", f.what, err))
			if ctx.Err() != nil {
				break
			}
		}
	}
	return errors.Join(errors.Join(failed...), d.End(ctx, d.client))
}

// drop is three nodes with a backend each and their clients.
type drop struct {
	*harness.Space
	leader, victim string
	client         string // the node where clients are
	rate           int    // new connections a second, for each client
	asked          []*harness.Watched
	running        sync.WaitGroup // of clients
}

func openDrop(ctx context.Context, b *harness.Bed, rate int) (*drop, error) {
	leader, err := b.OneLeader(ctx, b.Nodes)
	if err != nil {
		return nil, err
	}
	others := b.Others(leader)
	d := &drop{leader: leader, client: others[0], victim: others[1], rate: rate}
	if d.Space, err = b.NewSpace(ctx, "drop", d.client); err != nil {
		return nil, err
	}
	if err := d.deployEach(ctx); err != nil {
		return nil, err
	}
	svc, err := d.serviceOf(ctx)
	if err != nil {
		return nil, err
	}
	addr, err := b.Addr(d.client)
	if err != nil {
		return nil, err
	}
	if err := d.backendsReady(ctx, b.Nodes); err != nil {
		return nil, err
	}
	if err := d.startClients(ctx, harness.HostPort(svc.Spec.ClusterIP, 80), harness.HostPort(addr.String(), svc.Spec.Ports[0].NodePort)); err != nil {
		return d, err
	}
	b.Printf("clients on %s and outside, %d connections a second each; %s leads, %s is the victim; a backend on each", d.client, rate, d.leader, d.victim)
	return d, nil
}

// deployEach creates a backend on every node. It uses a DaemonSet, so the backends do not move.
func (d *drop) deployEach(ctx context.Context) error {
	c, err := d.Client(d.client)
	if err != nil {
		return err
	}
	labels := map[string]string{"app": "web"}
	template := harness.Deployment("web", labels, 1).Spec.Template
	grace := int64(2 * harness.Drain / time.Second)
	template.Spec.TerminationGracePeriodSeconds, template.Spec.TopologySpreadConstraints = &grace, nil
	template.Spec.Containers[0].Lifecycle = &corev1.Lifecycle{PreStop: &corev1.LifecycleHandler{
		Sleep: &corev1.SleepAction{Seconds: int64(harness.Drain / time.Second)},
	}}
	_, err = c.AppsV1().DaemonSets(d.Name).Create(ctx, &appsv1.DaemonSet{
		ObjectMeta: metav1.ObjectMeta{Name: "web"},
		Spec:       appsv1.DaemonSetSpec{Selector: &metav1.LabelSelector{MatchLabels: labels}, Template: template},
	}, metav1.CreateOptions{})
	if err != nil {
		return fmt.Errorf("deploy backends: %w", err)
	}
	return nil
}

func (d *drop) serviceOf(ctx context.Context) (*corev1.Service, error) {
	c, err := d.Client(d.client)
	if err != nil {
		return nil, err
	}
	return c.CoreV1().Services(d.Name).Create(ctx, &corev1.Service{
		ObjectMeta: metav1.ObjectMeta{Name: "web"},
		Spec: corev1.ServiceSpec{
			Type: corev1.ServiceTypeNodePort, Selector: map[string]string{"app": "web"},
			Ports: []corev1.ServicePort{{Port: 80, TargetPort: intstr.FromInt32(8080)}},
		},
	}, metav1.CreateOptions{})
}

// backendsReady waits until each of the nodes has its backend and no other backend is terminating.
func (d *drop) backendsReady(ctx context.Context, nodes []string) error {
	return d.Eventually(ctx, "backends", func(ctx context.Context) error {
		pods, err := d.Pods(ctx, d.client, "web")
		if err != nil {
			return err
		}
		well := 0
		for _, p := range pods {
			if harness.Ready(p) && slices.Contains(nodes, p.Spec.NodeName) {
				well++
			}
		}
		if well != len(nodes) {
			return fmt.Errorf("%d of %d: %s", well, len(nodes), harness.Describe(pods))
		}
		return nil
	})
}

// startClients starts the clients in pods, on the node and outside the cluster.
func (d *drop) startClients(ctx context.Context, cluster, nodePort string) error {
	const inPod, keptInPod = "7001", "7002"
	m, err := d.Machine(ctx, "outside")
	if err != nil {
		return err
	}
	fromNode := func(ctx context.Context, network, addr string) (net.Conn, error) {
		return d.Dial(ctx, d.client, network, addr)
	}
	ask := []string{"ask", "--every", (time.Second / time.Duration(d.rate)).String(), "--listen"}
	// Enough connections to reach each backend, with a long timeout to measure how long they hang.
	hold := []string{"hold", "--conns", "12", "--timeout", "20s", "--listen"}
	for _, p := range []struct {
		name, port string
		args       []string
		harness.Watched
	}{
		{"asker", inPod, append(ask, ":"+inPod, cluster, nodePort), harness.Watched{Names: []string{"pod, ClusterIP", "pod, NodePort"}}},
		{"holder", keptInPod, append(hold, ":"+keptInPod, cluster), harness.Watched{Names: []string{"pod, ClusterIP, persistent"}, Kept: true}},
	} {
		ip, err := d.clientPod(ctx, p.name, p.port, p.args)
		if err != nil {
			return err
		}
		d.watch(p.Watched, net.JoinHostPort(ip, p.port), fromNode)
	}
	local := func(port string) string { return "127.0.0.1:" + port }
	for _, p := range []struct {
		at   string
		args []string
		on   func(context.Context, testbed.Command) (int, error)
		dial func(context.Context, string, string) (net.Conn, error)
		harness.Watched
	}{
		{local("7003"), append(ask, local("7003"), cluster, nodePort), d.onClient, fromNode, harness.Watched{Names: []string{"node, ClusterIP", "node, NodePort"}}},
		{local("7004"), append(hold, local("7004"), cluster), d.onClient, fromNode, harness.Watched{Names: []string{"node, ClusterIP, persistent"}, Kept: true}},
		{local("7003"), append(ask, local("7003"), nodePort), m.Exec, m.Dial, harness.Watched{Names: []string{"outside, NodePort"}}},
		{local("7004"), append(hold, local("7004"), nodePort), m.Exec, m.Dial, harness.Watched{Names: []string{"outside, NodePort, persistent"}, Kept: true}},
	} {
		d.running.Go(func() {
			// If it exits early, the next request for its report fails.
			_, _ = p.on(ctx, testbed.Command{Argv: append([]string{"testbed-web"}, p.args...)})
		})
		d.watch(p.Watched, p.at, p.dial)
	}
	return d.calm(ctx)
}

func (d *drop) onClient(ctx context.Context, cmd testbed.Command) (int, error) {
	return d.Exec(ctx, d.client, cmd)
}

func (d *drop) watch(w harness.Watched, at string, dial func(context.Context, string, string) (net.Conn, error)) {
	w.Address = at
	w.HTTP = &http.Client{Timeout: 5 * time.Second, Transport: &http.Transport{DisableKeepAlives: true, DialContext: dial}}
	d.asked = append(d.asked, &w)
}

// clientPod starts a client pod and returns its address.
func (d *drop) clientPod(ctx context.Context, name, port string, args []string) (string, error) {
	c, err := d.Client(d.client)
	if err != nil {
		return "", err
	}
	spec := harness.Deployment(name, map[string]string{"app": name}, 1).Spec.Template.Spec
	spec.NodeName, spec.TopologySpreadConstraints = d.client, nil
	spec.Containers[0].Args = args
	probe := spec.Containers[0].ReadinessProbe.HTTPGet
	probe.Path, probe.Port = "/peek", intstr.Parse(port)
	_, err = c.CoreV1().Pods(d.Name).Create(ctx, &corev1.Pod{
		ObjectMeta: metav1.ObjectMeta{Name: name, Labels: map[string]string{"app": name}}, Spec: spec,
	}, metav1.CreateOptions{})
	if err != nil {
		return "", fmt.Errorf("run client %s: %w", name, err)
	}
	ip := ""
	err = d.Eventually(ctx, "client "+name, func(ctx context.Context) error {
		p, err := c.CoreV1().Pods(d.Name).Get(ctx, name, metav1.GetOptions{})
		if err != nil {
			return err
		}
		if !harness.Ready(*p) {
			return fmt.Errorf("it is not ready: %s", p.Status.Phase)
		}
		ip = p.Status.PodIP
		return nil
	})
	return ip, err
}

// calm waits until no client has seen an error for a while.
func (d *drop) calm(ctx context.Context) error {
	return d.Eventually(ctx, "clients without errors", func(ctx context.Context) error {
		for _, w := range d.asked {
			reports, err := w.Report(ctx, "/peek")
			if err != nil {
				return err
			}
			for i, r := range reports {
				if r.Calm < harness.Quiet || r.Tries == 0 {
					return fmt.Errorf("%s: no error for %s, %d of %d failed: %v", w.Names[i], harness.Seconds(r.Calm), r.Failures, r.Tries, r.Errors)
				}
			}
		}
		return nil
	})
}
