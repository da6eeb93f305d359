package network

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/http"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/mootkube/moot/testbed/caller"
	"github.com/mootkube/moot/testbed/harness"
)

func (s *shop) service(ctx context.Context, name string) (*corev1.Service, error) {
	c, err := s.Client(s.via)
	if err != nil {
		return nil, err
	}
	return c.CoreV1().Services(s.Name).Get(ctx, name, metav1.GetOptions{})
}

// sticky checks session affinity: each client stays on one pod, through each address.
func (s *shop) sticky(ctx context.Context) (string, error) {
	svc, err := s.expose(ctx, "sticky", "web", corev1.ServiceTypeNodePort, func(spec *corev1.ServiceSpec) {
		spec.SessionAffinity = corev1.ServiceAffinityClientIP
	})
	if err != nil {
		return "", err
	}
	var errs []error
	var out []string
	for _, from := range []harness.Place{s.pod, s.hosts[0], s.outside} {
		to := s.nodePorts(svc.Spec.Ports[0].NodePort)
		if from.Name != s.outside.Name {
			to = []string{harness.HostPort(svc.Spec.ClusterIP, 80)}
		}
		if err := s.soonAnswered(ctx, from, false, to...); err != nil {
			errs = append(errs, err)
			continue
		}
		reports, err := from.Ask(ctx, harness.Question{Tries: s.tries}, to...)
		if err != nil {
			return "", err
		}
		errs = append(errs, from.Answered(reports))
		for _, r := range reports {
			if len(r.Pods) != 1 {
				errs = append(errs, fmt.Errorf("from %s through %s: %v", from.Name, r.Target, r.Pods))
			}
		}
		out = append(out, fmt.Sprintf("from %s through %d addresses to %d pod", from.Name, len(to), len(total(reports, podsOf))))
	}
	return strings.Join(out, ", "), errors.Join(errs...)
}

// edge checks externalTrafficPolicy Local with one pod on the first node. That node answers
// external packets, preserves their source, and reports healthy on the health check port. Other
// nodes do not answer them. Internal clients reach the pod from everywhere.
func (s *shop) edge(ctx context.Context) (string, error) {
	if err := s.runPod(ctx, "edge", s.Nodes[0], nil); err != nil {
		return "", err
	}
	svc, err := s.expose(ctx, "edge", "edge", corev1.ServiceTypeLoadBalancer, func(spec *corev1.ServiceSpec) {
		spec.ExternalTrafficPolicy = corev1.ServiceExternalTrafficPolicyLocal
	})
	if err != nil {
		return "", err
	}
	if err := errors.Join(s.balanced(ctx, svc, edgeIP), s.route(edgeIP, s.Nodes[0]), s.podReady(ctx, "edge")); err != nil {
		return "", err
	}
	ports := s.nodePorts(svc.Spec.Ports[0].NodePort)
	near := []string{ports[0], harness.HostPort(edgeIP, 80)}
	if err := s.soonAnswered(ctx, s.outside, false, near...); err != nil {
		return "", err
	}
	got, err := s.outside.Ask(ctx, harness.Question{Tries: s.tries}, near...)
	if err != nil {
		return "", err
	}
	errs := []error{s.outside.Answered(got)}
	if seen := slices.Sorted(maps.Keys(total(got, clientsOf))); !slices.Equal(seen, []string{s.machine.Addr.String()}) {
		errs = append(errs, fmt.Errorf("the source is not kept: seen from %v, not %s", seen, s.machine.Addr))
	}
	far, err := s.outside.Ask(ctx, harness.Question{Tries: 3, Timeout: time.Second}, ports[1:]...)
	if err != nil {
		return "", err
	}
	errs = append(errs, s.outside.Silent(far...))
	for _, from := range append([]harness.Place{s.pod}, s.hosts...) {
		errs = append(errs, s.soonAnswered(ctx, from, false, harness.HostPort(svc.Spec.ClusterIP, 80), harness.HostPort(edgeIP, 80), ports[0]))
	}
	health, err := s.health(ctx, svc.Spec.HealthCheckNodePort)
	errs = append(errs, err)
	return fmt.Sprintf("answered at %s alone, source %s kept; inside from everywhere; health checks %s", s.Nodes[0], s.machine.Addr, health), errors.Join(errs...)
}

// health asks the health check port of each node from outside: 200 on the first
// node, which has a pod, 503 on the others.
func (s *shop) health(ctx context.Context, port int32) (string, error) {
	client := &http.Client{Timeout: 2 * time.Second, Transport: &http.Transport{
		DisableKeepAlives: true,
		DialContext:       s.machine.Dial,
	}}
	var out []string
	var errs []error
	for i, node := range s.Nodes {
		want := http.StatusServiceUnavailable
		if i == 0 {
			want = http.StatusOK
		}
		code := 0
		errs = append(errs, s.soon(ctx, "health check of "+node, func(ctx context.Context) error {
			req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+harness.HostPort(s.addrs[node].String(), port)+"/healthz", nil)
			if err != nil {
				return err
			}
			resp, err := client.Do(req)
			if err != nil {
				return err
			}
			code = resp.StatusCode
			if err := resp.Body.Close(); err != nil || code == want {
				return err
			}
			return fmt.Errorf("%s, not %d", resp.Status, want)
		}))
		out = append(out, fmt.Sprintf("%s %d", node, code))
	}
	return strings.Join(out, ", "), errors.Join(errs...)
}

// inner checks internalTrafficPolicy Local: only clients on the pod's node reach it.
func (s *shop) inner(ctx context.Context) (string, error) {
	svc, err := s.expose(ctx, "inner", "edge", corev1.ServiceTypeClusterIP, func(spec *corev1.ServiceSpec) {
		local := corev1.ServiceInternalTrafficPolicyLocal
		spec.InternalTrafficPolicy = &local
	})
	if err != nil {
		return "", err
	}
	to := harness.HostPort(svc.Spec.ClusterIP, 80)
	if err := s.soonAnswered(ctx, s.hosts[0], false, to); err != nil {
		return "", err
	}
	var errs []error
	how := map[string]int{}
	for _, from := range append([]harness.Place{s.pod}, s.hosts[1:]...) {
		err := s.soon(ctx, "away from "+from.Name, func(ctx context.Context) error {
			r, err := from.AskOne(ctx, harness.Question{Tries: 3, Timeout: time.Second}, to)
			if err != nil {
				return err
			}
			for e, n := range r.Errors {
				how[e] += n
			}
			return from.Silent(r)
		})
		errs = append(errs, err)
	}
	return fmt.Sprintf("answered on %s alone; elsewhere %v", s.Nodes[0], how), errors.Join(errs...)
}

// fenced checks that a Service admits only its source ranges.
func (s *shop) fenced(ctx context.Context) (string, error) {
	svc, err := s.expose(ctx, "fenced", "web", corev1.ServiceTypeLoadBalancer, func(spec *corev1.ServiceSpec) {
		spec.LoadBalancerSourceRanges = []string{"192.0.2.0/24"}
	})
	if err != nil {
		return "", err
	}
	if err := errors.Join(s.balanced(ctx, svc, fencedIP), s.route(fencedIP, s.Nodes[1])); err != nil {
		return "", err
	}
	// Once the ClusterIP responds, the node has the Service.
	if err := s.soonAnswered(ctx, s.hosts[1], false, harness.HostPort(svc.Spec.ClusterIP, 80)); err != nil {
		return "", err
	}
	r, err := s.outside.AskOne(ctx, harness.Question{Tries: 3, Timeout: time.Second}, harness.HostPort(fencedIP, 80))
	if err != nil {
		return "", err
	}
	errs := []error{s.outside.Silent(r)}
	if err := s.patchService(ctx, "fenced", fmt.Sprintf(`{"spec":{"loadBalancerSourceRanges":["%s/32"]}}`, s.machine.Addr)); err != nil {
		return "", err
	}
	errs = append(errs, s.soonAnswered(ctx, s.outside, false, harness.HostPort(fencedIP, 80)))
	return fmt.Sprintf("blocked %v, and allowed when listed", r.Errors), errors.Join(errs...)
}

// headless checks that a headless Service resolves to the pods' addresses.
func (s *shop) headless(ctx context.Context) (string, error) {
	_, err := s.expose(ctx, "bare", "web", corev1.ServiceTypeClusterIP, func(spec *corev1.ServiceSpec) {
		spec.ClusterIP = corev1.ClusterIPNone
	})
	if err != nil {
		return "", err
	}
	pods, err := s.Pods(ctx, s.via, "web")
	if err != nil {
		return "", err
	}
	var want []string
	for _, p := range pods {
		want = append(want, p.Status.PodIP)
	}
	slices.Sort(want)
	name := "bare." + s.Name + ".svc.cluster.local"
	began := time.Now()
	err = s.soon(ctx, "resolve "+name, func(ctx context.Context) error {
		out, err := s.pod.Run(ctx, "lookup", name)
		if err != nil {
			return err
		}
		if got := strings.Fields(out); !slices.Equal(slices.Sorted(slices.Values(got)), want) {
			return fmt.Errorf("%v, want %v", got, want)
		}
		return nil
	})
	took := time.Since(began)
	if err != nil {
		return "", err
	}
	r, err := s.pod.AskOne(ctx, harness.Question{Tries: 10}, net.JoinHostPort(name, "8080"))
	if err != nil {
		return "", err
	}
	return fmt.Sprintf("the name gave all %d pods after %s", len(want), harness.Seconds(took)), s.pod.Answered([]caller.Report{r})
}

// turn changes a Service from NodePort to ClusterIP and back while its ClusterIP is in use.
func (s *shop) turn(ctx context.Context) (string, error) {
	svc, err := s.expose(ctx, "turn", "web", corev1.ServiceTypeNodePort, nil)
	if err != nil {
		return "", err
	}
	port, cluster := s.nodePorts(svc.Spec.Ports[0].NodePort), harness.HostPort(svc.Spec.ClusterIP, 80)
	if err := errors.Join(s.soonAnswered(ctx, s.outside, false, port...), s.soonAnswered(ctx, s.hosts[0], false, append(port, cluster)...)); err != nil {
		return "", err
	}
	during := make(chan error, 1)
	go func() {
		r, err := s.hosts[0].AskOne(ctx, harness.Question{Tries: 1000}, cluster) // five seconds
		if err == nil {
			err = s.hosts[0].Answered([]caller.Report{r})
		}
		during <- err
	}()
	began := time.Now()
	if err := s.patchService(ctx, "turn", `{"spec":{"type":"ClusterIP"}}`); err != nil {
		return "", errors.Join(err, <-during)
	}
	var errs []error
	for _, from := range []harness.Place{s.outside, s.hosts[0]} {
		errs = append(errs, s.soon(ctx, "node port gone for "+from.Name, func(ctx context.Context) error {
			reports, err := from.Ask(ctx, harness.Question{Tries: 2, Timeout: time.Second}, port...)
			if err != nil {
				return err
			}
			return from.Silent(reports...)
		}))
	}
	gone := time.Since(began)
	if err := s.patchService(ctx, "turn", `{"spec":{"type":"NodePort"}}`); err != nil {
		return "", errors.Join(err, <-during)
	}
	if svc, err = s.service(ctx, "turn"); err != nil {
		return "", errors.Join(err, <-during)
	}
	errs = append(errs, s.soonAnswered(ctx, s.outside, false, s.nodePorts(svc.Spec.Ports[0].NodePort)...), <-during)
	return fmt.Sprintf("NodePort to ClusterIP: no node port was answered after %s; and back; 1000 tries through the ClusterIP meanwhile", harness.Seconds(gone)), errors.Join(errs...)
}

// sctp only checks the rules for an SCTP port, because this kernel may lack SCTP sockets.
// testbed/conformance/run --vm tests real connections.
func (s *shop) sctp(ctx context.Context) (string, error) {
	svc, err := s.expose(ctx, "sctp", "web", corev1.ServiceTypeClusterIP, func(spec *corev1.ServiceSpec) {
		spec.Ports[0].Protocol = corev1.ProtocolSCTP
	})
	if err != nil {
		return "", err
	}
	err = s.soon(ctx, "rules for the Service", func(ctx context.Context) error {
		rules, err := s.On(ctx, s.via, nil, "nft", "list", "map", "ip", "kube-proxy", "service-ips")
		if err == nil && !strings.Contains(rules, svc.Spec.ClusterIP+" ") {
			err = fmt.Errorf("there are none in %s", rules)
		}
		return err
	})
	return "served by kube-proxy's rules", err
}
