package proxy

import (
	"sync"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
)

// syncWatch calls done once, when the handlers registered before it have received all Services and
// EndpointSlices. The proxier is such a handler, and it writes its rules before its last Synced
// call returns.
type syncWatch struct {
	done func()

	mu               sync.Mutex
	services, slices bool
	called           bool
}

func newSyncWatch(done func()) *syncWatch { return &syncWatch{done: done} }

func (s *syncWatch) OnServiceSynced()        { s.mark(&s.services) }
func (s *syncWatch) OnEndpointSlicesSynced() { s.mark(&s.slices) }

func (s *syncWatch) mark(kind *bool) {
	s.mu.Lock()
	*kind = true
	call := s.services && s.slices && !s.called
	s.called = s.called || call
	s.mu.Unlock()
	if call {
		s.done()
	}
}

func (s *syncWatch) OnServiceAdd(*corev1.Service)                          {}
func (s *syncWatch) OnServiceUpdate(_, _ *corev1.Service)                  {}
func (s *syncWatch) OnServiceDelete(*corev1.Service)                       {}
func (s *syncWatch) OnEndpointSliceAdd(*discoveryv1.EndpointSlice)         {}
func (s *syncWatch) OnEndpointSliceUpdate(_, _ *discoveryv1.EndpointSlice) {}
func (s *syncWatch) OnEndpointSliceDelete(*discoveryv1.EndpointSlice)      {}
