package scenario

import (
	"path/filepath"
	"reflect"
	"slices"
	"testing"
)

func TestPlansRepeatAndCoverAllCases(t *testing.T) {
	nodes, seen := []string{"n1", "n2", "n3"}, map[[3]any]bool{}
	for round := 1; round <= 200; round++ {
		p := planRound(1, round, nodes)
		if again := planRound(1, round, nodes); !reflect.DeepEqual(p, again) {
			t.Fatalf("round %d: %s, then %s", round, p, again)
		}
		for _, f := range p.faults {
			seen[[3]any{f.kind, len(p.faults), p.early > 0}] = true
		}
	}
	if len(seen) != 4*2*2 {
		t.Errorf("only these cases occur: %v", seen)
	}
}

func TestRoundsResume(t *testing.T) {
	r := Rounds{Seed: 1, First: 1, Last: 3, Progress: filepath.Join(t.TempDir(), "progress")}
	for _, round := range []int{2, 11} {
		if err := r.record(r.label(3, round) + "passed"); err != nil {
			t.Fatal(err)
		}
	}
	for nodes, want := range map[int][]int{3: {1, 3}, 5: {1, 2, 3}} {
		if got, err := r.remaining(nodes); err != nil || !slices.Equal(got, want) {
			t.Errorf("%d nodes: rounds %v, want %v: %v", nodes, got, want, err)
		}
	}
}
