package proxy

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/kubernetes/pkg/proxy"
)

// fakeProvider records the slices that it receives.
type fakeProvider struct {
	proxy.Provider
	slices map[string]*discoveryv1.EndpointSlice
}

func (t *fakeProvider) OnEndpointSliceAdd(s *discoveryv1.EndpointSlice) {
	if t.slices[s.Name] != nil {
		panic("added twice")
	}
	t.slices[s.Name] = s
}

func (t *fakeProvider) OnEndpointSliceUpdate(before, s *discoveryv1.EndpointSlice) {
	if t.slices[s.Name] != before {
		panic("the slice before is not the one that was passed on")
	}
	t.slices[s.Name] = s
}

func (t *fakeProvider) OnEndpointSliceDelete(s *discoveryv1.EndpointSlice) { delete(t.slices, s.Name) }

// ready lists the addresses that may be used.
func (t *fakeProvider) ready() string {
	var out []string
	for _, name := range slices.Sorted(maps.Keys(t.slices)) {
		for i := range t.slices[name].Endpoints {
			if e := &t.slices[name].Endpoints[i]; ready(e) {
				out = append(out, e.Addresses[0])
			}
		}
	}
	return strings.Join(out, " ")
}

// sliceOf returns a slice with one endpoint per node. An empty name gives an endpoint without a
// node.
func sliceOf(name, service string, nodes ...string) *discoveryv1.EndpointSlice {
	port, protocol, yes := int32(80), corev1.ProtocolTCP, true
	s := &discoveryv1.EndpointSlice{
		ObjectMeta: metav1.ObjectMeta{
			Namespace: "shop", Name: name, Labels: map[string]string{discoveryv1.LabelServiceName: service},
		},
		AddressType: discoveryv1.AddressTypeIPv4,
		Ports:       []discoveryv1.EndpointPort{{Port: &port, Protocol: &protocol}},
	}
	for i, node := range nodes {
		e := discoveryv1.Endpoint{Addresses: []string{fmt.Sprintf("10.42.%d.%d", len(name), i+1)}, Conditions: discoveryv1.EndpointConditions{Ready: &yes}}
		if node != "" {
			e.NodeName = &node
		}
		s.Endpoints = append(s.Endpoints, e)
	}
	return s
}

func TestReachabilityFilter(t *testing.T) {
	to := &fakeProvider{slices: map[string]*discoveryv1.EndpointSlice{}}
	var gone []lostEndpoint
	w := newReachabilityFilter(to, func(l []lostEndpoint) { gone = append(gone, l...) }, nil)
	expect := func(what, want string) {
		t.Helper()
		if got := to.ready(); got != want {
			t.Errorf("%s: %q, want %q", what, got, want)
		}
	}
	w.OnEndpointSliceAdd(sliceOf("a", "web", "n1", "n2"))
	w.OnEndpointSliceAdd(sliceOf("bb", "web", "n3", ""))
	expect("at first", "10.42.1.1 10.42.1.2 10.42.2.1 10.42.2.2")
	lost := func(what, want string) {
		t.Helper()
		var got []string
		for _, e := range gone {
			got = append(got, e.addr.String()+map[bool]string{true: "?"}[e.suspect])
		}
		slices.Sort(got)
		if strings.Join(got, " ") != want {
			t.Errorf("%s: lost %v, want %s", what, got, want)
		}
		gone = nil
	}
	w.setUnreachable(map[string]Reachability{"n2": Suspect})
	expect("one suspect", "10.42.1.1 10.42.2.1 10.42.2.2")
	lost("one suspect", "10.42.1.2:80?")
	w.OnEndpointSliceUpdate(nil, sliceOf("a", "web", "n1", "n2", "n2"))
	expect("an update meanwhile", "10.42.1.1 10.42.2.1 10.42.2.2")
	w.setUnreachable(map[string]Reachability{"n2": Dead, "n3": Suspect})
	expect("one dead, one suspect", "10.42.1.1 10.42.2.2")
	lost("one dead, one suspect", "10.42.1.2:80 10.42.1.3:80 10.42.2.1:80?")
	w.setUnreachable(map[string]Reachability{"n2": Dead, "n3": Suspect})
	lost("told twice", "")
	w.setUnreachable(map[string]Reachability{"n2": Suspect, "n3": Suspect})
	lost("the dead may be back", "")
	w.setUnreachable(map[string]Reachability{"n2": Dead, "n3": Suspect})
	lost("dead again", "10.42.1.2:80 10.42.1.3:80")
	// The Service has only suspect endpoints left, so they stay.
	w.OnEndpointSliceUpdate(nil, sliceOf("a", "web", "n2"))
	w.OnEndpointSliceUpdate(nil, sliceOf("bb", "web", "n3"))
	expect("suspects alone", "10.42.2.1")
	w.setUnreachable(map[string]Reachability{"n2": Dead, "n3": Dead})
	expect("the dead alone", "10.42.1.1 10.42.2.1")
	w.setUnreachable(nil)
	expect("back again", "10.42.1.1 10.42.2.1")
	gone = nil
	w.setUnreachable(map[string]Reachability{"n2": Suspect, "n3": Suspect})
	lost("nobody else to turn to", "")
	w.setUnreachable(map[string]Reachability{"n3": Suspect})
	lost("one of them is back", "10.42.2.1:80?")
	w.setUnreachable(nil)
	w.OnEndpointSliceDelete(sliceOf("bb", "web", "n3"))
	expect("one slice less", "10.42.1.1")
	before := sliceOf("a", "web", "n2")
	w.OnEndpointSliceUpdate(before, sliceOf("a", "other", "n2"))
	w.setUnreachable(map[string]Reachability{"n2": Dead})
	expect("under another Service", "10.42.1.1")
	w.OnEndpointSliceDelete(sliceOf("a", "other", "n2"))
	if len(to.slices) != 0 || len(w.groups) != 0 {
		t.Errorf("slices left behind: %v, %v", to.slices, w.groups)
	}
}

// filterBed is a filter with a provider that records what it is told.
type filterBed struct {
	*reachabilityFilter
	t      *testing.T
	to     *fakeProvider
	closed []string
}

func newFilterBed(t *testing.T) *filterBed {
	b := &filterBed{t: t, to: &fakeProvider{slices: map[string]*discoveryv1.EndpointSlice{}}}
	b.reachabilityFilter = newReachabilityFilter(b.to, func(lost []lostEndpoint) {
		for _, e := range lost {
			b.closed = append(b.closed, e.addr.Addr().String())
		}
	}, func(pod types.NamespacedName) bool { return pod.Name == "unhealthy" }, serviceOf(sliceOf("", "dns")))
	t.Cleanup(b.stop)
	return b
}

// expect checks the ready addresses, and those whose connections were ended since the last call.
func (b *filterBed) expect(what, ready, closed string) {
	b.t.Helper()
	if got := strings.Join(b.closed, " "); b.to.ready() != ready || got != closed {
		b.t.Errorf("%s: ready %q and closed %q, want %q and %q", what, b.to.ready(), got, ready, closed)
	}
	b.closed = nil
}

func notReady(s *discoveryv1.EndpointSlice) *discoveryv1.EndpointSlice {
	for i := range s.Endpoints {
		s.Endpoints[i].Conditions.Ready = new(false)
	}
	return s
}

func TestStalledNodeLosesOnlyItsDaemonsEndpoints(t *testing.T) {
	b := newFilterBed(t)
	b.take(sliceOf("a", "web", "n1", "n2"))
	b.take(sliceOf("bb", "dns", "n1", "n2"))
	b.setUnreachable(map[string]Reachability{"n2": Stalled})
	b.expect("stalled", "10.42.1.1 10.42.1.2 10.42.2.1", "10.42.2.2")
}

func TestConnectionsToADeadNodeWaitForAnAlternative(t *testing.T) {
	b := newFilterBed(t)
	b.take(sliceOf("a", "db", "n2"))
	b.setUnreachable(map[string]Reachability{"n2": Dead})
	b.expect("the only replica is cut off", "10.42.1.1", "")
	b.take(notReady(sliceOf("a", "db", "n2")))
	b.expect("the leader has noticed", "", "")
	b.setUnreachable(nil)
	b.take(sliceOf("a", "db", "n2"))
	b.expect("it is back", "10.42.1.1", "")
	b.setUnreachable(map[string]Reachability{"n2": Dead})
	b.take(sliceOf("a", "db"))
	b.expect("it was deleted", "", "")
	b.take(sliceOf("bb", "db", "n1"))
	b.expect("it was replaced", "10.42.2.1", "10.42.1.1")
}

func TestPodsServeAsSoonAsTheirMachineAnswersAgain(t *testing.T) {
	for name, c := range map[string]struct {
		before *discoveryv1.EndpointSlice
		back   map[string]Reachability
		want   string
	}{
		"the same boot":    {sliceOf("a", "db", "n2"), map[string]Reachability{"n2": Stalled}, "10.42.1.1"},
		"maybe rebooted":   {sliceOf("a", "db", "n2"), nil, ""},
		"it was not ready": {notReady(sliceOf("a", "db", "n2")), map[string]Reachability{"n2": Stalled}, ""},
	} {
		synctest.Test(t, func(t *testing.T) {
			b := newFilterBed(t)
			b.take(c.before)
			b.setUnreachable(map[string]Reachability{"n2": Dead})
			b.take(notReady(sliceOf("a", "db", "n2")))
			<-time.After(time.Minute)
			b.setUnreachable(c.back)
			b.expect(name, c.want, "")
			<-time.After(time.Minute)
			b.expect(name+", and the leader does not agree", "", "")
		})
	}
}

func TestMergeDoesNotEmptyAService(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newFilterBed(t)
		pass := func(d time.Duration) { <-time.After(d); synctest.Wait() }
		healthy := func() *discoveryv1.EndpointSlice { return sliceOf("a", "web", "n1") }
		b.take(healthy())
		b.take(notReady(healthy()))
		b.expect("without a partition", "", "")
		b.setUnreachable(map[string]Reachability{"n2": Dead})
		b.take(notReady(healthy()))
		b.expect("it was not ready before", "", "")
		b.take(healthy())
		b.take(notReady(healthy()))
		b.expect("the merge comes first", "10.42.1.1", "")
		b.take(healthy())
		b.setUnreachable(nil)
		pass(holdFor)
		b.take(notReady(healthy()))
		pass(deadMergesWithin - holdFor - 1)
		b.take(notReady(healthy()))
		b.expect("the node returns first", "10.42.1.1", "")
		pass(1)
		b.expect("the pod really is not ready", "", "")
		b.take(healthy())
		b.take(notReady(healthy()))
		b.expect("long after the partition", "", "")

		b.setUnreachable(map[string]Reachability{"n2": Dead})
		b.take(healthy())
		b.take(notReady(healthy()))
		pass(holdFor)
		b.expect("a node stays dead", "", "")
		b.take(healthy())
		ending := notReady(healthy())
		ending.Endpoints[0].Conditions.Terminating = new(true)
		b.take(ending)
		b.expect("the pod is terminating", "", "")
	})
}

func TestHoldEndsForAnUnhealthyPod(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newFilterBed(t)
		healthy := sliceOf("a", "web", "n1", "n1")
		for i, pod := range []string{"marked", "unhealthy"} {
			healthy.Endpoints[i].TargetRef = &corev1.ObjectReference{Name: pod}
		}
		b.take(healthy)
		b.setUnreachable(map[string]Reachability{"n2": Dead})
		b.setUnreachable(nil)
		b.take(notReady(healthy.DeepCopy()))
		b.expect("at first", "10.42.1.1 10.42.1.2", "")
		<-time.After(checkEvery)
		synctest.Wait()
		b.expect("after the check", "10.42.1.1", "")
	})
}

func TestFlappingNodeDoesNotHoldEndpointsForever(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newFilterBed(t)
		b.take(sliceOf("a", "web", "n1"))
		b.setUnreachable(map[string]Reachability{"n2": Dead})
		b.take(notReady(sliceOf("a", "web", "n1")))
		for range (holdFor + deadMergesWithin) / time.Second {
			b.setUnreachable(nil)
			b.setUnreachable(map[string]Reachability{"n2": Dead})
			<-time.After(time.Second)
		}
		synctest.Wait()
		b.expect("after one extension", "", "")
	})
}
