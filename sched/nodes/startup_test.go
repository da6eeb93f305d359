package nodes

import (
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
)

func TestAwaitStart(t *testing.T) {
	nc := &reconciler{cfg: &Config{StartupGrace: time.Minute}, starting: map[string]startup{}}
	lost, ready := testNode(corev1.ConditionUnknown), testNode(corev1.ConditionTrue)
	steps := []struct {
		after time.Duration
		node  *corev1.Node
		want  bool
	}{
		{0, ready, false},
		{time.Hour, lost, true},
		{30 * time.Second, lost, true}, // it may have gone down and come back in between
		{30 * time.Second, lost, false},
		{30 * time.Second, lost, false},
		{time.Second, ready, false},
		{time.Second, lost, true},
		{2 * time.Minute, lost, true}, // it was powered off
	}
	now := at(0)
	for i, s := range steps {
		now = now.Add(s.after)
		if got := nc.awaitStart(now, s.node); got != s.want {
			t.Errorf("step %d: its pods wait: %v, want %v", i+1, got, s.want)
		}
	}
}
