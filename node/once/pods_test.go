package once

import (
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/kubernetes/fake"
	"k8s.io/client-go/tools/record"

	"github.com/mootkube/moot/gossip/primary"
	"github.com/mootkube/moot/node/fence"
	"github.com/mootkube/moot/sched/partition"
)

// recordedPins is a component whose record has these pins.
type recordedPins []primary.Pinned

func (recordedPins) Status() primary.Status         { return primary.Status{Enforced: true, Primary: true} }
func (r recordedPins) Pins(string) []primary.Pinned { return r }
func (recordedPins) Hurry()                         {}

func testPod(annotations map[string]string) *corev1.Pod {
	annotations[partition.Annotation] = string(partition.Once)
	return &corev1.Pod{ObjectMeta: metav1.ObjectMeta{Namespace: "ns", Name: "db-0", UID: "a", Annotations: annotations}}
}

func testClaim(uid types.UID) runtime.Object {
	return &corev1.PersistentVolumeClaim{ObjectMeta: metav1.ObjectMeta{Namespace: "ns", Name: "data", UID: uid}}
}

// newPods returns Pods that do not run. Their fence cannot be started.
func newPods(t *testing.T, now *time.Duration, pins recordedPins, objects ...runtime.Object) (*Pods, *record.FakeRecorder) {
	t.Helper()
	p, err := New(Config{
		Node: "n1", Client: fake.NewClientset(objects...), Locks: openLocks(t, t.TempDir(), now), Component: pins,
		Binary: "/missing", Log: slog.New(slog.DiscardHandler),
	})
	must(t, err)
	events := record.NewFakeRecorder(10)
	p.events = events
	return p, events
}

func see(t *testing.T, p *Pods, pod *corev1.Pod) {
	t.Helper()
	stripped, err := strip(pod)
	must(t, err)
	must(t, p.informer.GetStore().Update(stripped))
}

func wantEvents(t *testing.T, events *record.FakeRecorder, want ...string) {
	t.Helper()
	var reasons []string
	for len(events.Events) > 0 {
		reasons = append(reasons, strings.Fields(<-events.Events)[1])
	}
	if !slices.Equal(reasons, want) {
		t.Errorf("got the Events %q, want %q", reasons, want)
	}
}

func TestAnnotationPinsARunningPod(t *testing.T) {
	now := time.Hour
	p, events := newPods(t, &now, nil, testClaim("1"))
	locks, cgroup := p.cfg.Locks, cgroupWith(t, t.TempDir(), "7")
	locks.findCgroup = func(string) fence.Cgroup { return cgroup }
	for _, claims := range []string{"", "data", ""} {
		see(t, p, testPod(map[string]string{partition.PinnedAnnotation: claims}))
		must(t, p.adoptAll())
		must(t, p.syncPins(t.Context()))
		must(t, locks.Pin(testPins()))
		must(t, p.syncPins(t.Context()))
		if s := p.Status(); s.Running != 1 || (len(s.Pinned) == 1) != (claims != "") {
			t.Errorf("pinned by %q: %+v", claims, s)
		}
	}
	wantEvents(t, events, "Pinned", "Unpinned")
}

func TestDeletedClaimGivesUpAPin(t *testing.T) {
	for name, c := range map[string]struct {
		claims  []runtime.Object
		givenUp bool
	}{"kept": {[]runtime.Object{testClaim("1")}, false}, "recreated": {[]runtime.Object{testClaim("2")}, true}, "deleted": {nil, true}} {
		p, _ := newPods(t, new(time.Hour), recordedPins{{Member: primary.Member{Name: "n2"}, Pins: testPins()}}, c.claims...)
		if uids, nodes := p.checkPins(t.Context(), testPod(map[string]string{})); (len(uids) == 1) != c.givenUp || (len(nodes) == 1) == c.givenUp {
			t.Errorf("%s: given up %v, pinned to %v", name, uids, nodes)
		}
	}
}

func TestFrozenPodIsKilledAfterItsGracePeriod(t *testing.T) {
	now := time.Hour
	p, events := newPods(t, &now, nil)
	pod := testPod(map[string]string{partition.ExclusiveAnnotation: "data"})
	sync := func() {
		see(t, p, pod)
		_ = p.sync(t.Context()) // it cannot start the fence
	}
	grant(t, p.cfg.Locks, fence.Pod{UID: "a", Identity: "ns/db-0", Cgroup: cgroupWith(t, t.TempDir(), "7")})
	if sync(); !slices.Contains(report(p.cfg.Locks).Held, "ns/pvc/data") {
		t.Error("a claim that was marked later is not held")
	}
	now += lease
	sync()
	must(t, p.cfg.Locks.Renew(now, nil))
	sync()
	now += lease
	pod.DeletionTimestamp = new(metav1.NewTime(time.Now().Add(time.Hour)))
	if sync(); len(p.Status().Frozen) != 1 {
		t.Errorf("within the grace period: %+v", p.Status())
	}
	pod.DeletionTimestamp = new(metav1.NewTime(time.Now().Add(-time.Second)))
	sync()
	sync()
	wantEvents(t, events, "Frozen", "Thawed", "Frozen", "Fenced")
}
