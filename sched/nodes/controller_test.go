package nodes

import (
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
)

func TestMembersThatNeverStartedAreNotLost(t *testing.T) {
	now := time.Now()
	long := now.Add(-time.Hour)
	members := []Health{
		{Name: "here", State: Alive, Since: long},
		{Name: "dead", State: Dead, Since: now},
		{Name: "granted1", State: Dead, Unheard: true, Since: now.Add(-2 * time.Minute)},
		{Name: "granted2", State: Dead, Unheard: true, Since: now.Add(-2 * time.Minute)},
		{Name: "unheard", State: Dead, Unheard: true, Since: now}, // but it ran pods
	}
	nodes := map[string]*corev1.Node{"here": {}, "dead": {}, "unheard": {}}
	left := arrived(members, nodes)
	var names []string
	for _, m := range left {
		names = append(names, m.Name)
	}
	if len(left) != 3 || names[0] != "here" || names[1] != "dead" || names[2] != "unheard" {
		t.Errorf("judged members %v, want here, dead and unheard", names)
	}
}
