package network

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/mootkube/moot/testbed/harness"
)

// nodes checks Services without a load balancer. They get the nodes' addresses, each port only
// once, and no port that a node uses itself. A dead node's address is removed.
func (s *shop) nodes(ctx context.Context) (string, error) {
	if _, err := s.expose(ctx, "front", "web", corev1.ServiceTypeLoadBalancer, nil); err != nil {
		return "", err
	}
	if err := s.given(ctx, "front", s.Nodes); err != nil {
		return "", err
	}
	var to []string
	for _, node := range s.Nodes {
		to = append(to, harness.HostPort(s.addrs[node].String(), 80))
	}
	var errs []error
	for _, from := range append([]harness.Place{s.pod, s.outside}, s.hosts...) {
		if err := s.soonAnswered(ctx, from, false, to...); err != nil {
			errs = append(errs, err)
			continue
		}
		reports, err := from.Ask(ctx, harness.Question{Tries: s.tries}, to...)
		errs = append(errs, err, from.Answered(reports))
	}
	errs = append(errs,
		s.pending(ctx, "late", 80, fmt.Sprintf("%s/front has port tcp/80", s.Name)),
		s.pending(ctx, "api", 6443, "port tcp/6443"), // this test keeps using that port
		s.near(ctx), s.beside(ctx))

	last := s.Nodes[len(s.Nodes)-1]
	began := time.Now()
	if err := s.Crash(ctx, last); err != nil {
		return "", errors.Join(append(errs, err)...)
	}
	errs = append(errs, s.given(ctx, "front", s.Others(last)))
	gone := time.Since(began)
	if err := errors.Join(s.Start(ctx, last), s.WaitOneCluster(ctx, s.Nodes)); err != nil {
		return "", errors.Join(append(errs, err)...)
	}
	errs = append(errs, s.given(ctx, "front", s.Nodes))

	c, err := s.Client(s.via)
	if err != nil {
		return "", err
	}
	errs = append(errs, c.CoreV1().Services(s.Name).Delete(ctx, "front", metav1.DeleteOptions{}), s.given(ctx, "late", s.Nodes))
	return fmt.Sprintf("port 80 of %d nodes from everywhere; a dead node's address left after %s; the next Service got the port when the first was deleted",
		len(s.Nodes), harness.Seconds(gone)), errors.Join(errs...)
}

// given waits until a Service has the addresses of exactly these nodes.
func (s *shop) given(ctx context.Context, name string, nodes []string) error {
	var want []string
	for _, node := range nodes {
		want = append(want, s.addrs[node].String())
	}
	slices.Sort(want)
	return s.Eventually(ctx, "addresses of "+name, func(ctx context.Context) error {
		svc, err := s.service(ctx, name)
		if err != nil {
			return err
		}
		var got []string
		for _, i := range svc.Status.LoadBalancer.Ingress {
			got = append(got, i.IP)
		}
		if slices.Sort(got); !slices.Equal(got, want) {
			return fmt.Errorf("%v, want %v", got, want)
		}
		return nil
	})
}

// pending creates a Service that gets no address, and waits for the Event with the reason.
func (s *shop) pending(ctx context.Context, name string, port int32, why string) error {
	svc, err := s.expose(ctx, name, "web", corev1.ServiceTypeLoadBalancer, func(spec *corev1.ServiceSpec) { spec.Ports[0].Port = port })
	if err != nil {
		return err
	}
	err = s.soon(ctx, "an Event on "+name, func(ctx context.Context) error { return s.hasEvent(ctx, svc, why) })
	return errors.Join(err, s.given(ctx, name, nil))
}

// hasEvent returns an error unless an Event on the Service gives the reason.
func (s *shop) hasEvent(ctx context.Context, svc *corev1.Service, why string) error {
	c, err := s.Client(s.via)
	if err != nil {
		return err
	}
	events, err := c.CoreV1().Events(s.Name).List(ctx, metav1.ListOptions{FieldSelector: "involvedObject.uid=" + string(svc.UID)})
	if err != nil {
		return err
	}
	for _, e := range events.Items {
		if strings.Contains(e.Message, why) {
			return nil
		}
	}
	return fmt.Errorf("none of %d Events says %q", len(events.Items), why)
}

// near checks that only the pod on the first node responds, and that it sees the client's address.
func (s *shop) near(ctx context.Context) error {
	if _, err := s.expose(ctx, "near", "edge", corev1.ServiceTypeLoadBalancer, func(spec *corev1.ServiceSpec) {
		spec.Ports[0].Port, spec.ExternalTrafficPolicy = 81, corev1.ServiceExternalTrafficPolicyLocal
	}); err != nil {
		return err
	}
	to := harness.HostPort(s.addrs[s.Nodes[0]].String(), 81)
	if err := errors.Join(s.given(ctx, "near", s.Nodes[:1]), s.soonAnswered(ctx, s.outside, false, to)); err != nil {
		return err
	}
	r, err := s.outside.AskOne(ctx, harness.Question{Tries: 3}, to)
	if err == nil && r.Clients[s.machine.Addr.String()] != 3 {
		err = fmt.Errorf("the source is not kept: seen from %v", r.Clients)
	}
	return err
}

// beside requests a port on which a process on the second node listens. That process must keep the
// port.
func (s *shop) beside(ctx context.Context) error {
	if _, err := s.expose(ctx, "beside", "web", corev1.ServiceTypeLoadBalancer, func(spec *corev1.ServiceSpec) {
		spec.Ports[0].Port = hostedPort
	}); err != nil {
		return err
	}
	if err := s.given(ctx, "beside", s.Others(s.Nodes[1])); err != nil {
		return err
	}
	r, err := s.outside.AskOne(ctx, harness.Question{Tries: 10}, harness.HostPort(s.addrs[s.Nodes[1]].String(), hostedPort))
	if err == nil && r.Pods["hosted"] != 10 {
		err = fmt.Errorf("the program on %s lost its port to %v", s.Nodes[1], r.Pods)
	}
	return err
}
