package proxy

import (
	"slices"
	"sync"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	"k8s.io/kubernetes/pkg/proxy"
)

// withSCTP adds SCTP to the eBPF provider, which cannot balance it: the kernel runs no programs
// when an SCTP socket connects. A second provider, kube-proxy, gets only the SCTP ports. It starts
// with the first such port, so other clusters pay nothing for it.
//
// kube-proxy does not get the Service CIDRs, because it would drop packets to the Services that it
// does not know.
type withSCTP struct {
	proxy.Provider
	start   func() (proxy.Provider, error)
	unused  func()                       // called once if the daemon starts without SCTP ports
	refused func(*corev1.Service, error) // the second provider could not be started

	mu             sync.Mutex
	sctp           proxy.Provider // nil until it is needed
	err            error          // result of start, which is tried once
	topology       map[string]string
	servicesSynced bool
	slicesSynced   bool
}

// startLocked reports whether the second provider runs.
func (w *withSCTP) startLocked() bool {
	if w.sctp != nil || w.err != nil {
		return w.err == nil
	}
	if w.sctp, w.err = w.start(); w.err != nil {
		return false
	}
	w.sctp.OnTopologyChange(w.topology)
	w.forwardSyncedLocked()
	return true
}

func (w *withSCTP) forwardSyncedLocked() {
	switch {
	case !w.servicesSynced || !w.slicesSynced:
	case w.sctp == nil:
		w.unused()
	default:
		w.sctp.OnServiceSynced()
		w.sctp.OnEndpointSlicesSynced()
	}
}

func (w *withSCTP) OnServiceAdd(s *corev1.Service) {
	w.Provider.OnServiceAdd(s)
	w.updateService(nil, sctpService(s))
}

func (w *withSCTP) OnServiceUpdate(before, after *corev1.Service) {
	w.Provider.OnServiceUpdate(before, after)
	w.updateService(sctpService(before), sctpService(after))
}

func (w *withSCTP) OnServiceDelete(s *corev1.Service) {
	w.Provider.OnServiceDelete(s)
	w.updateService(sctpService(s), nil)
}

func (w *withSCTP) updateService(before, after *corev1.Service) {
	w.mu.Lock()
	defer w.mu.Unlock()
	switch {
	case before == nil && after == nil:
	case !w.startLocked():
		if before == nil {
			w.refused(after, w.err)
		}
	case before == nil:
		w.sctp.OnServiceAdd(after)
	case after == nil:
		w.sctp.OnServiceDelete(before)
	default:
		w.sctp.OnServiceUpdate(before, after)
	}
}

func (w *withSCTP) OnEndpointSliceAdd(s *discoveryv1.EndpointSlice) {
	w.Provider.OnEndpointSliceAdd(s)
	w.updateSlice(nil, sctpSlice(s))
}

func (w *withSCTP) OnEndpointSliceUpdate(before, after *discoveryv1.EndpointSlice) {
	w.Provider.OnEndpointSliceUpdate(before, after)
	w.updateSlice(sctpSlice(before), sctpSlice(after))
}

func (w *withSCTP) OnEndpointSliceDelete(s *discoveryv1.EndpointSlice) {
	w.Provider.OnEndpointSliceDelete(s)
	w.updateSlice(sctpSlice(s), nil)
}

func (w *withSCTP) updateSlice(before, after *discoveryv1.EndpointSlice) {
	w.mu.Lock()
	defer w.mu.Unlock()
	switch {
	case before == nil && after == nil, !w.startLocked():
	case before == nil:
		w.sctp.OnEndpointSliceAdd(after)
	case after == nil:
		w.sctp.OnEndpointSliceDelete(before)
	default:
		w.sctp.OnEndpointSliceUpdate(before, after)
	}
}

func (w *withSCTP) OnServiceSynced() {
	w.Provider.OnServiceSynced()
	w.markSynced(&w.servicesSynced)
}

func (w *withSCTP) OnEndpointSlicesSynced() {
	w.Provider.OnEndpointSlicesSynced()
	w.markSynced(&w.slicesSynced)
}

func (w *withSCTP) markSynced(kind *bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	*kind = true
	w.forwardSyncedLocked()
}

func (w *withSCTP) OnTopologyChange(labels map[string]string) {
	w.Provider.OnTopologyChange(labels)
	w.mu.Lock()
	defer w.mu.Unlock()
	w.topology = labels
	if w.sctp != nil {
		w.sctp.OnTopologyChange(labels)
	}
}

// sctpService is a copy with only the SCTP ports, nil if there are none.
func sctpService(s *corev1.Service) *corev1.Service {
	ports := slices.DeleteFunc(slices.Clone(s.Spec.Ports), func(p corev1.ServicePort) bool { return p.Protocol != corev1.ProtocolSCTP })
	if len(ports) == 0 || s.Spec.Type == corev1.ServiceTypeExternalName {
		return nil
	}
	out := *s
	out.Spec.Ports = ports
	out.Spec.HealthCheckNodePort = 0 // the eBPF provider listens there
	return &out
}

// sctpSlice is a copy with only the SCTP ports, nil if there are none.
func sctpSlice(s *discoveryv1.EndpointSlice) *discoveryv1.EndpointSlice {
	ports := slices.DeleteFunc(slices.Clone(s.Ports), func(p discoveryv1.EndpointPort) bool {
		return p.Protocol == nil || *p.Protocol != corev1.ProtocolSCTP
	})
	if len(ports) == 0 {
		return nil
	}
	out := *s
	out.Ports = ports
	return &out
}
