package rotation

import (
	"slices"
	"testing"
)

// The member that admits a machine may be a stage behind, and the machine may start much later. The
// rotation waits at a stage at which the machine's keys still work.
func TestJoinerOfAMemberThatIsBehind(t *testing.T) {
	for _, at := range []Stage{StageTrust, StageIssue, StageDrop} {
		t.Run(string(at), func(t *testing.T) {
			c := newReplicas(t, "n1", "n2", "n3")
			c.rotate("n1")
			if at != StageTrust {
				c.reach(StageTrust)
			}
			if at == StageDrop {
				c.reach(StageIssue)
			}
			c.step("n1", "n3") // the leader has written the stage, but n2 has not seen it
			c.step("n1")
			if s := c.status("n1"); s.Stage != at {
				t.Fatalf("stage %s", s.Stage)
			}
			c.admit("n4", "n2")
			for range 5 {
				c.sync()
				c.step("n1", "n2", "n3")
				c.wantMutualTrust()
			}
			if s := c.status("n1"); s.Stage != at || !slices.Equal(s.Waiting, []string{"n4"}) {
				t.Fatalf("without n4: %+v", s)
			}
			c.begin("n4", "n3")
			c.reach(StageDone)
			c.wantMutualTrust()
			c.wantNewKeysAlone()
		})
	}
}

// A new member may copy its store from a member that is behind the one that admitted it. It must
// not go back to the stage in that copy.
func TestJoinerIsAheadOfItsReplica(t *testing.T) {
	for _, at := range []Stage{StageTrust, StageIssue} {
		t.Run(string(at), func(t *testing.T) {
			c := newReplicas(t, "n1", "n2", "n3")
			c.rotate("n1")
			c.reach(at)
			c.step("n1", "n1") // n1 advances to the next stage and applies it first
			c.pull("n2", "n1")
			c.step("n1", "n2")
			c.pull("n1", "n2") // n1 gets n2's confirmation, but not the record of n4, which joins next
			c.admit("n4", "n2")
			c.begin("n4", "n3")
			c.step("n4")
			c.pull("n3", "n1")
			c.step("n3")
			c.pull("n1", "n3")
			c.step("n1", "n1") // all members that n1 knows of have applied the stage
			if s := c.status("n1"); s.Stage != at.next().next() {
				t.Fatalf("stage %s", s.Stage)
			}
			c.wantMutualTrust()
			c.reach(StageDone)
			c.wantMutualTrust()
			c.wantNewKeysAlone()
		})
	}
}

// The same holds if the copied record belongs to the previous rotation.
func TestJoinerIsARotationAheadOfItsReplica(t *testing.T) {
	c := newReplicas(t, "n1", "n2", "n3")
	c.rotate("n1")
	c.reach(StageDrop)
	c.step("n1") // the rotation has ended, but n3 has not seen that
	c.rotate("n1")
	c.pull("n2", "n1")
	c.step("n1", "n2")
	c.pull("n1", "n2")
	c.admit("n4", "n2")
	c.begin("n4", "n3")
	c.step("n4")
	c.pull("n3", "n1")
	c.step("n3")
	c.pull("n1", "n3")
	c.step("n1", "n1")
	if s := c.status("n1"); s.Stage != StageIssue {
		t.Fatalf("stage %s", s.Stage)
	}
	c.wantMutualTrust()
	c.reach(StageDone)
	c.wantMutualTrust()
	c.wantNewKeysAlone()
}

// A member writes its confirmation after the records of the machines that it admitted earlier. The
// leader must never see the confirmation without these records, even if they arrive between its
// reads.
func TestJoinerComesWhileTheLeaderLooks(t *testing.T) {
	c := newReplicas(t, "n1", "n2")
	c.rotate("n1")
	c.step("n1")
	c.admit("n3", "n2")
	c.pull("n2", "n1")
	c.step("n2")
	c.members["n1"].listed = func() { c.pull("n1", "n2") }
	c.step("n1", "n1", "n1", "n1")
	if s := c.status("n1"); s.Stage != StageTrust || !slices.Equal(s.Waiting, []string{"n3"}) {
		t.Errorf("without n3: %+v", s)
	}
	c.wantMutualTrust()
}

// The confirmation of a removed machine does not count for the next machine with its name.
func TestJoinerHasANameThatWasUsedBefore(t *testing.T) {
	c := newReplicas(t, "n1", "n2", "n3")
	c.rotate("n1")
	c.reach(StageTrust)
	c.step("n1")
	c.pull("n3", "n1")
	c.step("n1", "n3")
	c.pull("n1", "n3") // n1 gets n3's confirmation that it switched to the new keys; then n3 is removed
	c.remove("n3", "n1")
	c.pull("n2", "n1")
	c.admit("n3", "n2") // n2 has not switched yet
	c.step("n2")
	c.pull("n1", "n2")
	c.step("n1", "n1")
	if s := c.status("n1"); s.Stage != StageIssue || !slices.Equal(s.Waiting, []string{"n3"}) {
		t.Errorf("with n3 not started: %+v", s)
	}
	c.wantMutualTrust()
	c.begin("n3", "n1")
	c.reach(StageDone)
	c.wantMutualTrust()
	c.wantNewKeysAlone()
}
