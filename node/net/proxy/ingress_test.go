package proxy

import (
	"testing"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/kubernetes/pkg/proxy"
)

// services records the addresses of the last Service that it received.
type services struct {
	proxy.Provider
	last string
}

func (s *services) OnServiceUpdate(_, after *corev1.Service) {
	s.last = ""
	for _, i := range after.Status.LoadBalancer.Ingress {
		s.last += i.IP + " "
	}
}

func TestOnlyCompleteAddresses(t *testing.T) {
	port := func(number int32) corev1.PortStatus {
		return corev1.PortStatus{Port: number, Protocol: corev1.ProtocolTCP}
	}
	s := &corev1.Service{Spec: corev1.ServiceSpec{Ports: []corev1.ServicePort{{Port: 80}, {Port: 22}}}}
	s.Status.LoadBalancer.Ingress = []corev1.LoadBalancerIngress{
		{IP: "192.0.2.1"}, {IP: "192.0.2.2", Ports: []corev1.PortStatus{port(80)}}, {IP: "192.0.2.3", Ports: []corev1.PortStatus{port(80), port(22)}},
	}
	var to services
	ingressFilter{&to}.OnServiceUpdate(s, s)
	if to.last != "192.0.2.1 192.0.2.3 " || len(s.Status.LoadBalancer.Ingress) != 3 {
		t.Errorf("forwarded %s; the original Service has %v", to.last, s.Status.LoadBalancer.Ingress)
	}
}
