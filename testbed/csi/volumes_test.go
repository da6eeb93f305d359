package main

import "testing"

func TestAttachIsExclusive(t *testing.T) {
	v := volumes(t.TempDir())
	for i, step := range []struct {
		detach    bool
		node, uid string
		refused   bool
		holder    string
	}{
		{node: "n1", uid: "a", holder: "n1"},
		{node: "n1", uid: "a", holder: "n1"},
		{node: "n2", uid: "b", refused: true, holder: "n1"},
		{detach: true, uid: "a"},
		{node: "n1", uid: "a", refused: true},
		{node: "n2", uid: "b", holder: "n2"},
		{detach: true, uid: "a", holder: "n2"},
	} {
		var err error
		if step.detach {
			err = v.detach("v", step.uid)
		} else {
			err = v.attach("v", step.node, step.uid)
		}
		if (err != nil) != step.refused {
			t.Fatalf("step %d: error %v", i, err)
		}
		if _, holder, err := v.holder("v"); err != nil || holder != step.holder {
			t.Fatalf("step %d: attached to %q, want %q: %v", i, holder, step.holder, err)
		}
	}
}
