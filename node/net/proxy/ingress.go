package proxy

import (
	"slices"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/kubernetes/pkg/proxy"

	"github.com/mootkube/moot/sched/loadbalancer"
)

// ingressFilter removes the load balancer addresses that lack a port of their Service. kube-proxy
// would take over every port at every address, even where another program uses it.
type ingressFilter struct{ proxy.Provider }

func (c ingressFilter) OnServiceAdd(s *corev1.Service) {
	c.Provider.OnServiceAdd(withCompleteIngress(s))
}

func (c ingressFilter) OnServiceUpdate(before, after *corev1.Service) {
	c.Provider.OnServiceUpdate(withCompleteIngress(before), withCompleteIngress(after))
}

func (c ingressFilter) OnServiceDelete(s *corev1.Service) {
	c.Provider.OnServiceDelete(withCompleteIngress(s))
}

func withCompleteIngress(s *corev1.Service) *corev1.Service {
	lacks := func(i corev1.LoadBalancerIngress) bool {
		return slices.ContainsFunc(loadbalancer.PortsOf(s), func(p loadbalancer.Port) bool { return !loadbalancer.HasPortAt(i, p) })
	}
	if !slices.ContainsFunc(s.Status.LoadBalancer.Ingress, lacks) {
		return s
	}
	out := *s // the informer's object must not be modified
	out.Status.LoadBalancer.Ingress = slices.DeleteFunc(slices.Clone(s.Status.LoadBalancer.Ingress), lacks)
	return &out
}
