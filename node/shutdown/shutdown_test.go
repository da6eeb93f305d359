package shutdown

import (
	"context"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/kubernetes/fake"

	"github.com/mootkube/moot/node/net/announce"
	"github.com/mootkube/moot/sched/partition"
)

func TestBegun(t *testing.T) {
	for script, want := range map[string]bool{
		"echo stopping; exit 1": true, "echo running": false, "echo degraded; exit 1": false, "echo stopping >&2; exit 1": false, "": false,
	} {
		dir := t.TempDir()
		t.Setenv("PATH", dir)
		if script != "" {
			if err := os.WriteFile(filepath.Join(dir, "systemctl"), []byte("#!/bin/sh\n"+script), 0o700); err != nil {
				t.Fatal(err)
			}
		}
		if got := Begun(t.Context()); got != want {
			t.Errorf("%q: %t", script, got)
		}
	}
}

func endpoint(pod, node string, serving bool) discoveryv1.Endpoint {
	return discoveryv1.Endpoint{NodeName: &node, TargetRef: &corev1.ObjectReference{UID: types.UID(pod)}, Conditions: discoveryv1.EndpointConditions{Serving: &serving}}
}

func slice(service string, endpoints ...discoveryv1.Endpoint) discoveryv1.EndpointSlice {
	return discoveryv1.EndpointSlice{Endpoints: endpoints, ObjectMeta: metav1.ObjectMeta{
		Namespace: "default", Name: service,
		Labels: map[string]string{discoveryv1.LabelServiceName: service, discoveryv1.LabelManagedBy: "endpointslice-controller.k8s.io"},
	}}
}

func readyPod(substituted bool) *corev1.Pod {
	pod := &corev1.Pod{
		ObjectMeta: metav1.ObjectMeta{Namespace: "default", Name: "a", UID: "a"}, Spec: corev1.PodSpec{NodeName: "n1"},
		Status: corev1.PodStatus{Phase: corev1.PodRunning, Conditions: []corev1.PodCondition{{Type: corev1.PodReady, Status: corev1.ConditionTrue}}},
	}
	if substituted {
		pod.Annotations = map[string]string{partition.Substituted: "n1"}
	}
	return pod
}

func TestWithdraw(t *testing.T) {
	here, gone, there := endpoint("a", "n1", true), endpoint("a", "n1", false), endpoint("b", "n2", true)
	ending := endpoint("b", "n2", true)
	ending.Conditions.Terminating = new(true)
	type all = []discoveryv1.EndpointSlice
	for name, c := range map[string]struct {
		endpoints          all
		substituted, alone bool
		stays              bool // the pod is still ready
		takes              time.Duration
	}{
		"in no Service":                {takes: quietFor},
		"withdrawn":                    {endpoints: all{slice("s", gone, there)}, takes: quietFor},
		"no controller follows":        {endpoints: all{slice("s", here), slice("s2"), slice("s", there)}, takes: withdrawWithin},
		"the last":                     {endpoints: all{slice("s", here, endpoint("b", "n2", false))}, stays: true, takes: quietFor},
		"the other one terminates":     {endpoints: all{slice("s", here, ending)}, stays: true, takes: quietFor},
		"the last of one Service":      {endpoints: all{slice("s", here, there), slice("t", here)}, stays: true, takes: quietFor},
		"its substitute is not ready":  {endpoints: all{slice("s", here)}, substituted: true, stays: true, takes: withdrawWithin},
		"no node can run a substitute": {endpoints: all{slice("s", here)}, substituted: true, alone: true, stays: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				client := fake.NewClientset(readyPod(c.substituted))
				for i, s := range c.endpoints {
					s.Name += string(rune('a' + i))
					if err := client.Tracker().Add(&s); err != nil {
						t.Fatal(err)
					}
				}
				ctx, cancel := context.WithTimeout(t.Context(), withdrawWithin)
				defer cancel()
				began := time.Now()
				err := Config{Node: "n1", Client: client, Alone: c.alone}.withdraw(ctx)
				if took := time.Since(began); took != c.takes || (err != nil) != (took == withdrawWithin) {
					t.Errorf("took %s, want %s: %v", took, c.takes, err)
				}
				pod, err := client.CoreV1().Pods("default").Get(t.Context(), "a", metav1.GetOptions{})
				if err != nil || pod.Status.Phase != corev1.PodRunning || (pod.Status.Conditions[0].Status == corev1.ConditionTrue) != c.stays {
					t.Errorf("%+v, %v", pod.Status, err)
				}
			})
		})
	}
}

// The taint goes whenever it appears, and other taints stay.
func TestTaintAndUntaint(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		own := []corev1.Taint{{Key: "gpu", Effect: corev1.TaintEffectNoSchedule}}
		client := fake.NewClientset(&corev1.Node{
			ObjectMeta: metav1.ObjectMeta{Name: "n1", Annotations: map[string]string{announce.ReadyAnnotation: "1"}}, Spec: corev1.NodeSpec{Taints: own},
		})
		after := func(err error) *corev1.Node {
			synctest.Wait()
			node, getErr := client.CoreV1().Nodes().Get(t.Context(), "n1", metav1.GetOptions{})
			if err != nil || getErr != nil {
				t.Fatal(err, getErr)
			}
			return node
		}
		cfg := Config{Node: "n1", Client: client}
		if node := after(cfg.taint(t.Context())); len(node.Spec.Taints) != 2 || len(node.Annotations) != 0 {
			t.Errorf("in the shutdown: %v, %v", node.Spec.Taints, node.Annotations)
		}
		go func() { _ = Untaint(t.Context(), client, "n1", slog.New(slog.DiscardHandler)) }()
		if node := after(nil); !slices.Equal(node.Spec.Taints, own) {
			t.Errorf("after the boot: %v", node.Spec.Taints)
		}
		if node := after(cfg.taint(t.Context())); !slices.Equal(node.Spec.Taints, own) {
			t.Errorf("after a merge: %v", node.Spec.Taints)
		}
	})
}
