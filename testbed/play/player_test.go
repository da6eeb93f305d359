package main

import (
	"slices"
	"testing"
	"time"

	"github.com/mootkube/moot/node/dashboard"
	"github.com/mootkube/moot/testbed/harness"
)

func seeing(views ...nodeView) *player {
	p := &player{bed: &harness.Bed{}, before: views}
	for _, v := range views {
		p.bed.Nodes = append(p.bed.Nodes, v.Name)
	}
	return p
}

func TestPick(t *testing.T) {
	p := seeing(view("n1", "n2", "", 1, 0), view("n2", "n2", "", 1, 0), view("n3", "n2", "", 1, 0), view("n4", "n2", "", 1, 0),
		nodeView{Node: dashboard.Node{Name: "n5", State: dashboard.Off}})
	for what, want := range map[string][]string{
		"n1, n3": {"n1", "n3"}, "n4 n5": {"n4", "n5"},
		"leader": {"n2"}, "follower": {"n1"}, "half": {"n3", "n4"}, "all but one": {"n2", "n3", "n4"}, "off": {"n5"}, "paused": nil, "first": {"n1"}, "last": {"n4"},
	} {
		if got, err := p.pick(what); err != nil || !slices.Equal(got, want) {
			t.Errorf("%s: %v, %v", what, got, err)
		}
	}
	if _, err := p.pick("n9"); err == nil {
		t.Error("picked n9, which is not a node")
	}
	if got, err := seeing().pick("all but one"); err != nil || len(got) != 0 {
		t.Errorf("without nodes: %v, %v", got, err)
	}
}

func TestTell(t *testing.T) {
	p := seeing(view("n1", "n2", "", 1, 0), view("n2", "n2", "", 1, 0), view("n3", "n2", "", 1, 0))
	for _, c := range []struct {
		step  step
		nodes []string
		want  string
	}{
		{step{action: "crash"}, []string{"n2"}, "n2 (the leader) loses power"},
		{step{action: "crash"}, []string{"n1", "n3"}, "n1 and n3 lose power"},
		{step{action: "run", object: "ls | wc"}, []string{"n2"}, "on n2: ls | wc"},
		{step{action: "delay", by: time.Second / 5}, []string{"n1"}, "packets to and from n1 take 200ms longer"},
		{step{action: "slow", writes: 5}, []string{"n1", "n3"}, "the disks of n1 and n3 take 5 writes a second"},
		{step{action: "cut", text: "NODES is gone"}, []string{"n1"}, "n1 is gone"},
	} {
		if got := p.describe(actions[c.step.action], c.step, c.nodes); got != c.want {
			t.Errorf("%q, want %q", got, c.want)
		}
	}
}
