package network

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/intstr"

	"github.com/mootkube/moot/testbed"
	"github.com/mootkube/moot/testbed/caller"
	"github.com/mootkube/moot/testbed/harness"
)

// LoadBalancerPool is the address range that the nodes must be configured with for [Bed.Pool].
const LoadBalancerPool = "10.77.0.200-10.77.0.209"

// asksFor is the annotation with which Services request addresses.
const asksFor = "moot.local/load-balancer-ips"

// pooled is a shop whose nodes have a pool of addresses.
type pooled struct {
	*shop
	macs  map[string]string // node names by MAC address
	bound time.Duration     // maximum time without a response
	web   string            // the address of the Service web
	asked string            // the address that some Services request
}

// Pool sends requests from outside the cluster to Services with pool addresses, while the
// announcing nodes fail and return. No client may wait longer than bound.
func Pool(ctx context.Context, b *harness.Bed, rounds int, bound time.Duration) error {
	s, err := openShop(ctx, b, 100, 0)
	if err != nil {
		return err
	}
	p := &pooled{shop: s, macs: map[string]string{}, bound: bound}
	for _, node := range b.Nodes {
		mac, err := b.On(ctx, node, nil, "cat", "/sys/class/net/eth0/address")
		if err != nil {
			return err
		}
		p.macs[mac] = node
	}
	err = b.CheckAll(ctx, []harness.Check{
		{What: "an address each, from everywhere", Try: p.everywhere},
		{What: "frames for another machine", Try: p.strayed},
		{What: "the announcer crashes", Try: func(ctx context.Context) (string, error) {
			return p.goes(ctx, rounds, b.Crash)
		}},
		{What: "its daemon is killed", Try: func(ctx context.Context) (string, error) { return p.goes(ctx, 1, b.Kill) }},
		{What: "its daemon stops", Try: func(ctx context.Context) (string, error) { return p.goes(ctx, 1, b.Stop) }},
		{What: "externalTrafficPolicy Local", Try: p.local},
		{What: "source ranges", Try: p.ranges},
		{What: "a partition", Try: p.apart},
	})
	return errors.Join(err, s.End(ctx, s.via))
}

// everywhere sends requests to two Services with one address each.
func (p *pooled) everywhere(ctx context.Context) (string, error) {
	var to []string
	for _, name := range []string{"web", "second"} {
		if _, err := p.expose(ctx, name, "web", corev1.ServiceTypeLoadBalancer, nil); err != nil {
			return "", err
		}
		ip, err := p.address(ctx, name)
		if err != nil {
			return "", err
		}
		to = append(to, harness.HostPort(ip, 80))
		if name == "web" {
			p.web = ip
		}
	}
	if to[0] == to[1] {
		return "", fmt.Errorf("both Services have %s", to[0])
	}
	var errs []error
	for _, from := range append([]harness.Place{p.outside, p.pod}, p.hosts...) {
		if err := p.soonAnswered(ctx, from, false, to...); err != nil {
			errs = append(errs, err)
			continue
		}
		reports, err := from.Ask(ctx, harness.Question{Tries: p.tries}, to...)
		errs = append(errs, err, from.Answered(reports))
	}
	node, err := p.announcer(ctx, p.web)
	return fmt.Sprintf("%s; %s announces the first", strings.Join(to, " and "), node), errors.Join(append(errs, err)...)
}

// strayed sends packets for the address to an unknown MAC address. The bridge floods such frames to
// every node, like a switch. No node may respond, or all of them would.
func (p *pooled) strayed(ctx context.Context) (string, error) {
	neighbour := func(args ...string) error {
		var out bytes.Buffer
		argv := append(append([]string{"ip", "neigh"}, args...), "dev", "eth0")
		code, err := p.machine.Exec(ctx, testbed.Command{Argv: argv, Stdout: &out, Stderr: &out})
		if err == nil && code != 0 {
			err = fmt.Errorf("%s: %s", strings.Join(argv, " "), out.Bytes())
		}
		return err
	}
	if err := neighbour("replace", p.web, "lladdr", "02:00:00:00:00:99", "nud", "permanent"); err != nil {
		return "", err
	}
	r, err := p.outside.AskOne(ctx, harness.Question{Tries: 10, Timeout: time.Second}, harness.HostPort(p.web, 80))
	if err == nil && r.Errors["timeout"] != r.Tries {
		err = fmt.Errorf("somebody answered: %d of %d tries succeeded, errors %v", r.Tries-r.Failures, r.Tries, r.Errors)
	}
	return "no answer", errors.Join(err, neighbour("del", p.web))
}

// address waits until a Service has one address of the pool, and returns it.
func (p *pooled) address(ctx context.Context, name string) (ip string, err error) {
	return ip, p.soon(ctx, "the address of "+name, func(ctx context.Context) error {
		svc, err := p.service(ctx, name)
		if err != nil {
			return err
		}
		ingress := svc.Status.LoadBalancer.Ingress
		if len(ingress) != 1 || !strings.HasPrefix(ingress[0].IP, "10.77.0.20") {
			return fmt.Errorf("it has %v", ingress)
		}
		ip = ingress[0].IP
		return nil
	})
}

// announcer waits until exactly one node announces the address, and returns that node.
func (p *pooled) announcer(ctx context.Context, ip string) (node string, err error) {
	return node, p.soon(ctx, "one announcer of "+ip, func(ctx context.Context) error {
		out, err := p.outside.Run(ctx, "owners", ip)
		if err != nil {
			return err
		}
		found := strings.Fields(out)
		if len(found) != 1 || p.macs[found[0]] == "" {
			return fmt.Errorf("%d machines say that they have it: %v", len(found), found)
		}
		node = p.macs[found[0]]
		return nil
	})
}

// goes takes down the announcer in each round, while an external client sends requests
// continuously.
func (p *pooled) goes(ctx context.Context, rounds int, end func(context.Context, ...string) error) (string, error) {
	var gaps []time.Duration
	var moves []string
	troubled := 0
	for range rounds {
		before, err := p.announcer(ctx, p.web)
		if err != nil {
			return "", err
		}
		leader, err := p.OneLeader(ctx, p.Nodes)
		if err != nil {
			return "", err
		}
		p.via = p.Others(before)[0]
		var after string
		report, err := p.during(ctx, func() error {
			if err := end(ctx, before); err != nil {
				return err
			}
			return p.soon(ctx, "another announcer", func(ctx context.Context) error {
				after, err = p.announcer(ctx, p.web)
				if err == nil && after == before {
					err = errors.New("it is still " + after)
				}
				return err
			})
		})
		if err != nil {
			return "", err
		}
		gaps, troubled = append(gaps, report.Gap), troubled+report.Failures
		move := before + " to " + after
		if before == leader {
			move = before + ", the leader, to " + after
		}
		moves = append(moves, move)
		if report.Gap > p.bound {
			return "", fmt.Errorf("%s: no answer for %s, more than %s: %v%s", move, harness.Seconds(report.Gap), harness.Seconds(p.bound), report.Errors, harness.FailureTimes(report))
		}
		back, err := p.during(ctx, func() error {
			if err := errors.Join(p.Start(ctx, before), p.WaitOneCluster(ctx, p.Nodes)); err != nil {
				return err
			}
			return p.soon(ctx, "the address back", func(ctx context.Context) error {
				now, err := p.announcer(ctx, p.web)
				if err == nil && now != before {
					err = errors.New("it is at " + now)
				}
				return err
			})
		})
		if err != nil {
			return "", err
		}
		if back.Gap > p.bound {
			return "", fmt.Errorf("the return of %s: no answer for %s: %v%s", before, harness.Seconds(back.Gap), back.Errors, harness.FailureTimes(back))
		}
		gaps, troubled = append(gaps, back.Gap), troubled+back.Failures
		if ip, err := p.address(ctx, "web"); err != nil || ip != p.web {
			return "", errors.Join(fmt.Errorf("the Service had %s and has %s", p.web, ip), err)
		}
	}
	return fmt.Sprintf("%s, and back; longest time without an answer, each way: %s s; %d tries failed in all", strings.Join(moves, ", "), harness.Durations(gaps), troubled), nil
}

// during sends a request to the Service from outside every 10 ms, from before do until a few
// seconds after it.
func (p *pooled) during(ctx context.Context, do func() error) (caller.Report, error) {
	const listen = "127.0.0.1:7005"
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	w := &harness.Watched{Names: []string{"outside"}, Address: listen, HTTP: &http.Client{
		Timeout: 5 * time.Second, Transport: &http.Transport{DisableKeepAlives: true, DialContext: p.machine.Dial},
	}}
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		_, _ = p.outside.Run(ctx, "ask", "--listen", listen, harness.HostPort(p.web, 80))
	}()
	defer func() {
		cancel()
		<-ended // by cancellation; an earlier exit makes the request for its report fail
	}()
	calm := func() error {
		return p.Eventually(ctx, "calm", func(ctx context.Context) error {
			reports, err := w.Report(ctx, "/peek")
			if err == nil && reports[0].Calm < harness.Quiet {
				err = fmt.Errorf("the last error was %s ago", harness.Seconds(reports[0].Calm))
			}
			return err
		})
	}
	if err := calm(); err != nil {
		return caller.Report{}, err
	}
	if err := errors.Join(do(), calm()); err != nil {
		return caller.Report{}, err
	}
	reports, err := w.Report(ctx, "/take")
	if err != nil {
		return caller.Report{}, err
	}
	return reports[0], nil
}

// local checks a Service that is announced by the only node with a pod. The pod must see the
// client's address.
func (p *pooled) local(ctx context.Context) (string, error) {
	var out []string
	for i, node := range p.Nodes[:2] {
		name := fmt.Sprintf("edge%d", i)
		if err := p.runPod(ctx, name, node, nil); err != nil {
			return "", err
		}
		if _, err := p.expose(ctx, name, name, corev1.ServiceTypeLoadBalancer, func(spec *corev1.ServiceSpec) {
			spec.ExternalTrafficPolicy = corev1.ServiceExternalTrafficPolicyLocal
		}); err != nil {
			return "", err
		}
		ip, err := p.address(ctx, name)
		if err != nil {
			return "", err
		}
		if err := p.soonAnswered(ctx, p.outside, false, harness.HostPort(ip, 80)); err != nil {
			return "", err
		}
		if by, err := p.announcer(ctx, ip); err != nil || by != node {
			return "", errors.Join(fmt.Errorf("the pod is on %s, and %q announces %s", node, by, ip), err)
		}
		r, err := p.outside.AskOne(ctx, harness.Question{Tries: 10}, harness.HostPort(ip, 80))
		if err == nil && r.Clients[p.machine.Addr.String()] != 10 {
			err = fmt.Errorf("the source is not kept: seen from %v, %v", r.Clients, r.Errors)
		}
		if err != nil {
			return "", err
		}
		out = append(out, ip+" by "+node)
	}
	return strings.Join(out, ", ") + ", which have the pods, and the source is kept", nil
}

// ranges checks that a Service admits only its source ranges.
func (p *pooled) ranges(ctx context.Context) (string, error) {
	if _, err := p.expose(ctx, "fenced", "web", corev1.ServiceTypeLoadBalancer, func(spec *corev1.ServiceSpec) {
		spec.LoadBalancerSourceRanges = []string{p.machine.Addr.String() + "/32"}
	}); err != nil {
		return "", err
	}
	ip, err := p.address(ctx, "fenced")
	if err != nil {
		return "", err
	}
	if err := p.soonAnswered(ctx, p.outside, false, harness.HostPort(ip, 80)); err != nil {
		return "", err
	}
	if err := p.patchService(ctx, "fenced", `{"spec":{"loadBalancerSourceRanges":["192.0.2.0/24"]}}`); err != nil {
		return "", err
	}
	return "allowed when listed, and blocked otherwise", p.soon(ctx, "kept out", func(ctx context.Context) error {
		r, err := p.outside.AskOne(ctx, harness.Question{Tries: 2, Timeout: time.Second}, harness.HostPort(ip, 80))
		return errors.Join(err, p.outside.Silent(r))
	})
}

// apart checks that both sides of a partition announce their addresses, and gives one address to
// two Services. After the merge, one node announces each address, and the newer Service loses the
// shared one.
func (p *pooled) apart(ctx context.Context) (string, error) {
	if err := p.findFree(ctx); err != nil {
		return "", err
	}
	first, others := p.Nodes[:1], p.Nodes[1:]
	if err := p.Cut(ctx, first, others); err != nil {
		return "", err
	}
	for _, side := range [][]string{first, others} {
		if err := p.Eventually(ctx, "a leader of "+strings.Join(side, ", "), func(ctx context.Context) error {
			_, err := p.OneLeader(ctx, side)
			return err
		}); err != nil {
			return "", err
		}
		p.via = side[0]
		if err := p.ask(ctx, "on-"+side[0], 80); err != nil {
			return "", err
		}
	}
	if err := errors.Join(p.Heal(ctx), p.WaitOneCluster(ctx, p.Nodes)); err != nil {
		return "", err
	}
	err := p.soon(ctx, "one Service with the address", func(ctx context.Context) error {
		older, err := p.service(ctx, "on-"+first[0])
		if err != nil {
			return err
		}
		younger, err := p.service(ctx, "on-"+others[0])
		if err != nil {
			return err
		}
		if a, b := older.Status.LoadBalancer.Ingress, younger.Status.LoadBalancer.Ingress; len(a) != 1 || len(b) != 0 {
			return fmt.Errorf("the older has %v, the younger %v", a, b)
		}
		return p.hasEvent(ctx, younger, "has port tcp/80 of the address "+p.asked)
	})
	if err != nil {
		return "", err
	}
	// With a different port, the newer Service can share the address.
	if err := p.ask(ctx, "beside", 81); err != nil {
		return "", err
	}
	out := []string{}
	for _, ip := range []string{p.web, p.asked} {
		node, err := p.announcer(ctx, ip)
		if err != nil {
			return "", err
		}
		out = append(out, ip+" by "+node)
	}
	return fmt.Sprintf("afterwards one node announces each address (%s), the younger Service with %s gave way, and one with another port shares it",
		strings.Join(out, ", "), p.asked), p.soonAnswered(ctx, p.outside, false, harness.HostPort(p.web, 80), harness.HostPort(p.asked, 80), harness.HostPort(p.asked, 81))
}

// findFree looks for an address of the pool that no Service has.
func (p *pooled) findFree(ctx context.Context) error {
	c, err := p.Client(p.via)
	if err != nil {
		return err
	}
	list, err := c.CoreV1().Services(p.Name).List(ctx, metav1.ListOptions{})
	if err != nil {
		return fmt.Errorf("list services: %w", err)
	}
	used := map[string]bool{}
	for _, svc := range list.Items {
		for _, i := range svc.Status.LoadBalancer.Ingress {
			used[i.IP] = true
		}
	}
	for i := range 10 {
		if p.asked = fmt.Sprintf("10.77.0.20%d", i); !used[p.asked] {
			return nil
		}
	}
	return errors.New("every address of the pool is in use")
}

// ask creates a Service that requests the shared address, and waits until it has it.
func (p *pooled) ask(ctx context.Context, name string, port int32) error {
	c, err := p.Client(p.via)
	if err != nil {
		return err
	}
	svc := &corev1.Service{
		ObjectMeta: metav1.ObjectMeta{Name: name, Annotations: map[string]string{asksFor: p.asked}},
		Spec: corev1.ServiceSpec{
			Type: corev1.ServiceTypeLoadBalancer, Selector: map[string]string{"app": "web"}, Ports: []corev1.ServicePort{{Port: port, TargetPort: intstr.FromInt32(8080)}},
		},
	}
	if _, err := c.CoreV1().Services(p.Name).Create(ctx, svc, metav1.CreateOptions{}); err != nil {
		return fmt.Errorf("create service %s: %w", name, err)
	}
	ip, err := p.address(ctx, name)
	if err == nil && ip != p.asked {
		err = fmt.Errorf("%s asked for %s and got %s", name, p.asked, ip)
	}
	return err
}
