package loadbalancer

import (
	"slices"

	corev1 "k8s.io/api/core/v1"
	apiequality "k8s.io/apimachinery/pkg/api/equality"
)

// notFree is the error in a Service's status for a port that is in use on a node.
const notFree = "moot.local/PortNotFree"

// HasPortAt reports whether the Service has the port at this address. An address that lists no
// ports has all of them.
func HasPortAt(i corev1.LoadBalancerIngress, p Port) bool {
	return len(i.Ports) == 0 || slices.ContainsFunc(i.Ports, func(s corev1.PortStatus) bool {
		return s.Error == nil && s.Port == p.Number && s.Protocol == p.Protocol
	})
}

// portsGiven returns the ports that the Service has at all of its addresses, or none if
// it has no addresses or they do not list their ports.
func portsGiven(s *corev1.Service) []Port {
	var out []Port
	for _, p := range PortsOf(s) {
		given := len(s.Status.LoadBalancer.Ingress) > 0
		for _, i := range s.Status.LoadBalancer.Ingress {
			given = given && len(i.Ports) > 0 && HasPortAt(i, p)
		}
		if given {
			out = append(out, p)
		}
	}
	return out
}

// Ingress returns the desired ingress list of the Service's status.
func (a Assignment) Ingress() []corev1.LoadBalancerIngress {
	out := []corev1.LoadBalancerIngress{}
	for _, address := range a.Addresses {
		out = append(out, corev1.LoadBalancerIngress{IP: address, Ports: a.portStatus(address)})
	}
	return out
}

func (a Assignment) portStatus(address string) []corev1.PortStatus {
	ports, listed := a.Ports[address]
	if !listed {
		return nil
	}
	var out []corev1.PortStatus
	for _, p := range PortsOf(a.Service) {
		status := corev1.PortStatus{Port: p.Number, Protocol: p.Protocol}
		if !slices.Contains(ports, p) {
			reason := notFree
			status.Error = &reason
		}
		out = append(out, status)
	}
	return out
}

// Done reports whether the Service's status already matches the assignment.
func (a Assignment) Done() bool {
	return slices.Equal(Addresses(a.Service), a.Addresses) &&
		!slices.ContainsFunc(a.Service.Status.LoadBalancer.Ingress, func(i corev1.LoadBalancerIngress) bool {
			return !apiequality.Semantic.DeepEqual(i.Ports, a.portStatus(i.IP))
		})
}
