package model

import (
	"strings"
	"testing"
)

// smallest is the smallest check that shows why some rules are needed.
type smallest struct {
	check   Config
	without []removal
}

// removal names the property that is violated without a rule.
type removal struct {
	rule   Rule
	breaks Property
}

func removals() []smallest {
	return []smallest{
		{Config{Nodes: 2, Writes: 1, Faults: Pause, MaxFaults: 1}, []removal{
			{Promises, Durable},
			{LongestLog, FreshReads},
			{Lease, OneLeader},
		}},
		{Config{Nodes: 2, Writes: 1, Faults: Crash, MaxFaults: 1}, []removal{
			{StartTrusting, OneLeader},
		}},
		{Config{Nodes: 2, Writes: 2, Faults: LinkFailure, MaxFaults: 1}, []removal{
			{FixedMembers, PartitionsCompete},
		}},
		{Config{Nodes: 2, Writes: 2, Faults: LinkFailure | LostAnswer | Handover, MaxFaults: 3}, []removal{
			{AbandonedTerms, PartitionsCompete},
		}},
		{Config{Nodes: 2, Writes: 2, Faults: Crash, MaxFaults: 2}, []removal{
			{TailLoses, TailsLose},
			{ListPromised, TailsLose},
		}},
		{Config{Nodes: 3, Faults: RedundantLinkFailure}, []removal{
			{DetectPaths, Together},
		}},
		{Config{Nodes: 3, Faults: Isolate | Crash, MaxFaults: 2}, []removal{
			{StoredPromises, OneLeader},
		}},
		{Config{Nodes: 3, Writes: 1, Faults: LinkFailure, MaxFaults: 3, FastDiscovery: true}, []removal{
			{RejectOldTerms, FreshReads},
		}},
		{Config{Nodes: 3, Writes: 2, Faults: Pause, MaxFaults: 2, FastDiscovery: true}, []removal{
			{LoyalMembers, OneLeader},
			{LeaseAfterConfirm, OneWinner},
			{TakeoverRevision, FreshReads},
		}},
	}
}

// longRemovals take minutes.
func longRemovals() []smallest {
	return []smallest{
		{Config{Nodes: 3, Writes: 2, Faults: Pause | LostAnswer, MaxFaults: 3, FastDiscovery: true}, []removal{
			{ListMerged, TailsLose},
		}},
	}
}

// TestEveryRuleIsNeeded leaves out one rule at a time.
func TestEveryRuleIsNeeded(t *testing.T) {
	for _, s := range removals() {
		s.run(t)
	}
}

// TestEveryRuleIsNeededLong does the same for the rules that take minutes.
func TestEveryRuleIsNeededLong(t *testing.T) {
	long(t)
	for _, s := range longRemovals() {
		s.run(t)
	}
}

func (s smallest) run(t *testing.T) {
	if r := Check(s.check); r.Broken != NoProperty {
		t.Errorf("%+v fails with all rules enabled: %v\n%s", s.check, r.Broken, strings.Join(r.Trace, "\n"))
	}
	for _, removal := range s.without {
		t.Run(removal.rule.String(), func(t *testing.T) {
			c := s.check
			c.Without = removal.rule
			r := Check(c)
			if r.Broken != removal.breaks || len(r.Trace) != 1+r.Steps {
				t.Errorf("want: %v", removal.breaks)
			}
			t.Logf("violated: %v\n%s", r.Broken, strings.Join(r.Trace, "\n"))
		})
	}
}

func TestEveryRuleHasACheck(t *testing.T) {
	covered := map[Rule]bool{}
	for _, s := range append(removals(), longRemovals()...) {
		for _, removal := range s.without {
			covered[removal.rule] = true
		}
	}
	for rule := NoRule + 1; rule < rules; rule++ {
		if !covered[rule] {
			t.Errorf("no check shows what this rule prevents: %v", rule)
		}
	}
}
