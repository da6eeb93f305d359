package scaler

import (
	"fmt"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	clienttesting "k8s.io/client-go/testing"

	"github.com/mootkube/moot/sched/autoscale/externalgrpc"
	"github.com/mootkube/moot/sched/nodes"
)

// A different leader does each step of a removal.
func TestRemoval(t *testing.T) {
	f := newFarm(t, "n1", "n2", "n3")
	f.run("a", "1", "n1")
	f.run("b", "1", "n2")
	f.run("c", "500m", "n3")
	s := f.reconcile(0)
	f.want("status", fmt.Sprint(s.Nodes), fmt.Sprint([]NodeStatus{{Name: "n3", Since: s.Nodes[0].Since, Until: s.Nodes[0].Since.Add(10 * time.Minute)}}))
	f.reconcile(10*minutes - 1)
	f.want("nodes being removed", f.tainted(), "")
	f.reconcile(10 * minutes)
	f.want("nodes being removed", f.tainted(), "n3")
	f.want("Events", f.recorded(), "ScaleDown The node has not been needed for 10m0s. Its pods move away, then its machine is deleted.")

	f.elect("n2")
	s = f.reconcile(10*minutes + 1)
	f.want("status", s.Nodes[0].Removing, "1 pods have to leave it")
	if _, err := f.client.CoreV1().Pods("ns").Get(t.Context(), "c", metav1.GetOptions{}); !apierrors.IsNotFound(err) {
		t.Errorf("the pod was not evicted: %v", err)
	}
	f.run("d", "500m", "n2") // replaces the evicted pod
	f.want("calls", f.cloud.called(), "")

	f.elect("n1")
	s = f.reconcile(10*minutes + 2)
	f.want("status", s.Nodes[0].Removing, "its machine is being deleted")
	f.want("calls", f.cloud.called(), "delete n3")

	f.elect("n2")
	s = f.reconcile(10*minutes + 3)
	f.want("status", s.Nodes[0].Removing, "its machine is deleted, waiting until it is off: it answers")
	f.cloud.change(func() { f.cloud.off("n3") })
	f.member("n3").State = nodes.Dead

	f.elect("n1")
	f.reconcile(10*minutes + 4)
	s = f.reconcile(10*minutes + 5)
	if _, err := f.client.CoreV1().Nodes().Get(t.Context(), "n3", metav1.GetOptions{}); !apierrors.IsNotFound(err) || len(s.Nodes) != 0 {
		t.Errorf("the member was not removed: %v, %+v", err, s.Nodes)
	}
	f.want("calls and Events", f.cloud.called()+f.recorded(), "")
}

// A removal is cancelled if the node is needed again.
func TestRemovalIsCancelled(t *testing.T) {
	for _, tt := range []struct {
		name   string
		change func(*farm)
		want   string
	}{
		{"the node leads now", func(f *farm) { f.elect("n3") }, "it leads the cluster now"},
		{"the node is isolated", func(f *farm) { f.member("n3").State = nodes.Suspect }, "its member does not answer"},
		{"a pod came that nothing would make again", func(f *farm) {
			f.run("alone", "100m", "n3", func(p *corev1.Pod) { p.OwnerReferences = nil })
		}, "pod ns/alone would be lost with it"},
		{"others need the room", func(f *farm) {
			f.run("c", "500m", "n3")
			f.run("d", "2", "n2")
			f.run("e", "2", "n1")
		}, "pod ns/c has no place on other nodes"},
		{"the group is at its minimum", func(f *farm) { f.cloud.change(func() { f.cloud.target = 1 }) }, "the group small has its minimum of 1 nodes"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			f := newFarm(t, "n1", "n2", "n3")
			f.run("b", "1", "n2")
			f.reconcile(0)
			f.reconcile(10 * minutes)
			f.want("nodes being removed", f.tainted(), "n3")
			f.recorded()
			tt.change(f)
			s := f.reconcile(10*minutes + 1)
			f.want("nodes being removed", f.tainted(), "")
			f.want("status", s.Nodes[0].Removing, "it stays: "+tt.want)
			f.want("Events", f.recorded(), "ScaleDownFailed The node stays: "+tt.want+".")
			f.want("calls", f.cloud.called(), "")
		})
	}
}

// A node is not removed while one of its pods remains.
func TestPodThatStays(t *testing.T) {
	f := newFarm(t, "n1", "n2", "n3")
	f.run("b", "1", "n2")
	f.run("c", "500m", "n3")
	f.client.PrependReactor("create", "pods/eviction", func(clienttesting.Action) (bool, runtime.Object, error) {
		return true, nil, apierrors.NewTooManyRequests("its budget allows none", 1)
	})
	f.reconcile(0)
	f.reconcile(10 * minutes)
	f.reconcile(10*minutes + 1)
	f.want("nodes being removed", f.tainted(), "n3")
	f.reconcile(20*minutes + 2)
	f.want("nodes being removed", f.tainted(), "")
	f.want("calls", f.cloud.called(), "")
}

// A deletion is requested once, and again only if the machine still exists much later.
func TestOneDeletion(t *testing.T) {
	f := newFarm(t, "n1", "n2", "n3")
	f.cloud.late = true
	f.run("b", "1", "n2")
	f.reconcile(0)
	for i := range 60 {
		f.reconcile(10*minutes + float64(i))
	}
	f.want("calls", f.cloud.called(), "delete n3")
	f.cloud.change(func() { f.cloud.target = 3 }) // the provider lost the request
	f.reconcile(20 * minutes)
	f.want("calls", f.cloud.called(), "delete n3")
}

// A new machine may reuse the ID of a deleted one.
func TestMachineThatComesBack(t *testing.T) {
	f := newFarm(t, "n1")
	fails := func() {
		f.cloud.target++
		f.cloud.set("n2", externalgrpc.InstanceStatus_instanceCreating, "no address is free")
	}
	f.cloud.change(fails)
	f.reconcile(0)
	f.cloud.change(func() { f.cloud.off("n2") })
	f.reconcile(10)
	f.cloud.change(fails)
	f.reconcile(20)
	f.want("calls", f.cloud.called(), "delete n2, delete n2")
}
