package network

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/util/intstr"

	"github.com/mootkube/moot/testbed/caller"
	"github.com/mootkube/moot/testbed/harness"
)

// everywhere sends requests to every address of the main Service.
func (s *shop) everywhere(ctx context.Context) (string, error) {
	svc, err := s.expose(ctx, "web", "web", corev1.ServiceTypeLoadBalancer, func(spec *corev1.ServiceSpec) {
		spec.ExternalIPs = []string{externalIP}
		spec.Ports = []corev1.ServicePort{
			{Name: "http", Port: 80, TargetPort: intstr.FromString("http")},
			{Name: "other", Port: 81, TargetPort: intstr.FromString("other")},
			{Name: "datagrams", Port: 80, TargetPort: intstr.FromString("datagrams"), Protocol: corev1.ProtocolUDP},
		}
	})
	if err != nil {
		return "", err
	}
	if err := s.balanced(ctx, svc, balancedIP); err != nil {
		return "", err
	}
	var all []error
	var asked []caller.Report
	for _, from := range append([]harness.Place{s.pod}, s.hosts...) {
		got, err := s.allAddresses(ctx, from, svc, harness.HostPort(svc.Spec.ClusterIP, 80), harness.HostPort(balancedIP, 80), harness.HostPort(externalIP, 80))
		all, asked = append(all, err), append(asked, got...)
	}
	// From outside, through each node in turn.
	for _, node := range s.Nodes {
		if err := errors.Join(s.route(svc.Spec.ClusterIP, node), s.route(balancedIP, node), s.route(externalIP, node)); err != nil {
			return "", err
		}
		got, err := s.allAddresses(ctx, s.outside, svc, harness.HostPort(svc.Spec.ClusterIP, 80), harness.HostPort(balancedIP, 80), harness.HostPort(externalIP, 80))
		if err != nil {
			err = fmt.Errorf("via %s: %w", node, err)
		}
		all, asked = append(all, err), append(asked, got...)
	}
	tries, slowest := 0, time.Duration(0)
	for _, r := range asked {
		tries, slowest = tries+r.Tries, max(slowest, r.Longest)
	}
	return fmt.Sprintf("ClusterIP, node ports, load balancer and external IP, TCP and UDP, from a pod, %d nodes and outside via each: %d tries of %d pairs, none failed, slowest %s",
		len(s.Nodes), tries, len(asked), harness.Millis(slowest)), errors.Join(all...)
}

// allAddresses sends TCP and UDP requests from one place to the node ports and the given addresses.
// Every pod must respond over each protocol.
func (s *shop) allAddresses(ctx context.Context, from harness.Place, svc *corev1.Service, addresses ...string) ([]caller.Report, error) {
	var all []caller.Report
	var errs []error
	for _, udp := range []bool{false, true} {
		port := svc.Spec.Ports[0].NodePort
		if udp {
			port = svc.Spec.Ports[2].NodePort
		}
		to := append(s.nodePorts(port), addresses...)
		if err := s.soonAnswered(ctx, from, udp, to...); err != nil {
			errs = append(errs, fmt.Errorf("UDP %t: %w", udp, err))
			continue
		}
		reports, err := from.Ask(ctx, harness.Question{Tries: s.tries, UDP: udp}, to...)
		if err != nil {
			return all, err
		}
		err = from.Answered(reports)
		if pods := total(reports, podsOf); err == nil && len(pods) != backends {
			err = fmt.Errorf("from %s, UDP %t: answers by %v alone", from.Name, udp, pods)
		}
		all, errs = append(all, reports...), append(errs, err)
	}
	return all, errors.Join(errs...)
}

// evenly checks how connections are distributed over the pods. Internal connections pick a pod at
// random; external ones use a lookup table.
func (s *shop) evenly(ctx context.Context) (string, error) {
	svc, err := s.service(ctx, "web")
	if err != nil {
		return "", err
	}
	var out strings.Builder
	var errs []error
	for _, c := range []struct {
		from harness.Place
		to   string
	}{
		{s.pod, harness.HostPort(svc.Spec.ClusterIP, 80)},
		{s.hosts[0], harness.HostPort(svc.Spec.ClusterIP, 80)},
		{s.outside, s.nodePorts(svc.Spec.Ports[0].NodePort)[0]},
	} {
		r, err := c.from.AskOne(ctx, harness.Question{Tries: s.even}, c.to)
		if err != nil {
			return "", err
		}
		errs = append(errs, c.from.Answered([]caller.Report{r}))
		var counts []int
		for _, n := range r.Pods {
			counts = append(counts, n)
		}
		slices.Sort(counts)
		chi2, p, err := unevenness(counts)
		switch {
		case err != nil:
		case len(counts) != backends:
			err = fmt.Errorf("from %s: %d pods of %d ever answered: %v", c.from.Name, len(counts), backends, r.Pods)
		case p < 1e-6:
			err = fmt.Errorf("from %s: %v, chi-square %.1f, p %.2g", c.from.Name, counts, chi2, p)
		}
		errs = append(errs, err)
		fmt.Fprintf(&out, "from %s %v chi-square %.1f p %.2g; ", c.from.Name, counts, chi2, p)
	}
	return out.String(), errors.Join(errs...)
}

// ports checks that each port maps to the container port of the same name.
func (s *shop) ports(ctx context.Context) (string, error) {
	svc, err := s.service(ctx, "web")
	if err != nil {
		return "", err
	}
	var errs []error
	for _, from := range []harness.Place{s.pod, s.hosts[0], s.outside} {
		to := []string{harness.HostPort(svc.Spec.ClusterIP, 80), harness.HostPort(svc.Spec.ClusterIP, 81)}
		if from.Name == s.outside.Name {
			to = []string{s.nodePorts(svc.Spec.Ports[0].NodePort)[1], s.nodePorts(svc.Spec.Ports[1].NodePort)[1]}
		}
		reports, err := from.Ask(ctx, harness.Question{Tries: 10}, to...)
		if err != nil {
			return "", err
		}
		errs = append(errs, from.Answered(reports))
		for i, want := range []string{"8080", "9090"} {
			if got := reports[i].Ports; got[want] != 10 {
				errs = append(errs, fmt.Errorf("from %s, port %d: container ports %v", from.Name, 80+i, got))
			}
		}
	}
	return "80 forwards to http 8080, 81 to other 9090, from a pod, a node and outside", errors.Join(errs...)
}

// hairpin checks that a pod reaches itself through a Service.
func (s *shop) hairpin(ctx context.Context) (string, error) {
	svc, err := s.expose(ctx, "mirror", s.asker, corev1.ServiceTypeNodePort, nil)
	if err != nil {
		return "", err
	}
	to := append(s.nodePorts(svc.Spec.Ports[0].NodePort), harness.HostPort(svc.Spec.ClusterIP, 80))
	if err := s.soonAnswered(ctx, s.pod, false, to...); err != nil {
		return "", err
	}
	reports, err := s.pod.Ask(ctx, harness.Question{Tries: s.tries}, to...)
	if err != nil {
		return "", err
	}
	return fmt.Sprintf("%d tries through the ClusterIP and each node's port, seen from %v", len(to)*s.tries, slices.Sorted(maps.Keys(total(reports, clientsOf)))), s.pod.Answered(reports)
}

// hostedPort is where the pod of hosted listens.
const hostedPort = 18080

// hosted checks a backend that listens on a node's own address.
func (s *shop) hosted(ctx context.Context) (string, error) {
	err := s.runPod(ctx, "hosted", s.Nodes[1], func(spec *corev1.PodSpec) {
		spec.HostNetwork = true
		spec.Containers[0].Args = []string{"serve", "--addr", fmt.Sprintf(":%d", hostedPort)}
		spec.Containers[0].ReadinessProbe.HTTPGet.Port = intstr.FromInt32(hostedPort)
	})
	if err != nil {
		return "", err
	}
	svc, err := s.expose(ctx, "hosted", "hosted", corev1.ServiceTypeNodePort, func(spec *corev1.ServiceSpec) {
		spec.Ports[0].TargetPort = intstr.FromInt32(hostedPort)
	})
	if err != nil {
		return "", err
	}
	if err := s.podReady(ctx, "hosted"); err != nil {
		return "", err
	}
	var errs []error
	tries := 0
	for _, from := range append([]harness.Place{s.pod, s.outside}, s.hosts...) {
		to := s.nodePorts(svc.Spec.Ports[0].NodePort)
		if from.Name != s.outside.Name {
			to = append(to, harness.HostPort(svc.Spec.ClusterIP, 80))
		}
		if err := s.soonAnswered(ctx, from, false, to...); err != nil {
			errs = append(errs, err)
			continue
		}
		reports, err := from.Ask(ctx, harness.Question{Tries: s.tries}, to...)
		if err != nil {
			return "", err
		}
		tries += len(to) * s.tries
		errs = append(errs, from.Answered(reports))
	}
	return fmt.Sprintf("%d tries from everywhere to %s's port %d", tries, s.Nodes[1], hostedPort), errors.Join(errs...)
}

// twoWays connects to a pod through its own node's node port, and then through the pod's address or
// the ClusterIP, from the same source port. State from the first connection must not affect the
// second.
func (s *shop) twoWays(ctx context.Context) (string, error) {
	if err := s.runPod(ctx, "second", s.Nodes[1], nil); err != nil {
		return "", err
	}
	svc, err := s.expose(ctx, "second", "second", corev1.ServiceTypeNodePort, nil)
	if err != nil {
		return "", err
	}
	if err := s.podReady(ctx, "second"); err != nil {
		return "", err
	}
	nodePort, cluster := s.nodePorts(svc.Spec.Ports[0].NodePort)[1], harness.HostPort(svc.Spec.ClusterIP, 80)
	var errs []error
	asked := 0
	for _, from := range []harness.Place{s.hosts[0], s.pod} {
		if err := s.soonAnswered(ctx, from, false, nodePort, cluster); err != nil {
			errs = append(errs, err)
			continue
		}
		for port := 20001; port <= 20005; port++ {
			for _, to := range []string{nodePort, cluster, nodePort} {
				r, err := from.AskOne(ctx, harness.Question{Tries: 1, Port: port}, to)
				if err != nil {
					return "", err
				}
				asked++
				if err := from.Answered([]caller.Report{r}); err != nil {
					errs = append(errs, fmt.Errorf("from port %d: %w", port, err))
				}
			}
		}
	}
	return fmt.Sprintf("%d connections from the same ports through %s and %s", asked, nodePort, cluster), errors.Join(errs...)
}

// empty checks that a Service without endpoints refuses connections at once.
func (s *shop) empty(ctx context.Context) (string, error) {
	svc, err := s.expose(ctx, "empty", "nobody", corev1.ServiceTypeNodePort, func(spec *corev1.ServiceSpec) {
		spec.Ports = append(spec.Ports, corev1.ServicePort{Name: "datagrams", Port: 80, TargetPort: intstr.FromString("datagrams"), Protocol: corev1.ProtocolUDP})
	})
	if err != nil {
		return "", err
	}
	if err := s.route(svc.Spec.ClusterIP, s.Nodes[0]); err != nil {
		return "", err
	}
	var errs []error
	for _, from := range append([]harness.Place{s.pod, s.outside}, s.hosts...) {
		for i, port := range svc.Spec.Ports {
			to, ask := append(s.nodePorts(port.NodePort), harness.HostPort(svc.Spec.ClusterIP, 80)), harness.Question{Tries: 3, Timeout: time.Second, UDP: i == 1}
			errs = append(errs, s.soon(ctx, fmt.Sprintf("%s refused to %s", port.Protocol, from.Name), func(ctx context.Context) error {
				reports, err := from.Ask(ctx, ask, to...)
				if err != nil {
					return err
				}
				for _, r := range reports {
					if r.Errors["connection refused"] != r.Tries {
						return fmt.Errorf("%s: %v", r.Target, r.Errors)
					}
				}
				return nil
			}))
		}
	}
	return "refused at once, TCP and UDP, through ClusterIP and node ports, from everywhere", errors.Join(errs...)
}

// proxied reaches every pod and the Service through every API server's proxy.
func (s *shop) proxied(ctx context.Context) (string, error) {
	pods, err := s.Pods(ctx, s.via, "web")
	if err != nil {
		return "", err
	}
	var g errgroup.Group
	for _, node := range s.Nodes {
		c, err := s.Client(node)
		if err != nil {
			return "", err
		}
		get := func(resource, name string) error {
			one, cancel := context.WithTimeout(ctx, 10*time.Second)
			defer cancel()
			_, err := c.CoreV1().RESTClient().Get().Namespace(s.Name).Resource(resource).Name(name).
				SubResource("proxy").Suffix("who").DoRaw(one)
			if err != nil {
				return fmt.Errorf("the API server of %s to %s %s: %w", node, resource, name, err)
			}
			return nil
		}
		g.Go(func() error {
			var errs []error
			for _, p := range pods {
				if err := get("pods", "http:"+p.Name+":8080"); err != nil {
					errs = append(errs, fmt.Errorf("on %s: %w", p.Spec.NodeName, err))
				}
			}
			for range 2 * backends {
				errs = append(errs, get("services", "http:web:http"))
			}
			return errors.Join(errs...)
		})
	}
	return fmt.Sprintf("%d API servers to %d pods, and %d times to the Service", len(s.Nodes), len(pods), 2*backends), g.Wait()
}
