package sched

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"
)

var testRules = rules{evictionDelay: 5 * time.Minute, massFailureWindow: 5 * time.Second, startupGrace: time.Minute, kubeletGrace: 30 * time.Second}

// at returns a time relative to the tests' fixed start time.
func at(seconds float64) time.Time {
	return time.Unix(1_800_000_000, 0).Add(time.Duration(seconds * float64(time.Second)))
}

// parseMembers parses members and whether their pods were released: "n1 dead@-3 released n2 alive
// …".
func parseMembers(t *testing.T, text string) ([]NodeHealth, map[string]bool) {
	t.Helper()
	var members []NodeHealth
	released := map[string]bool{}
	for word := range strings.FieldsSeq(text) {
		word, seconds, _ := strings.Cut(word, "@")
		var when float64
		if seconds != "" {
			if _, err := fmt.Sscan(seconds, &when); err != nil {
				t.Fatalf("%s: %v", word, err)
			}
		}
		last := len(members) - 1
		switch word {
		case "alive", "suspect", "restarting", "dead", "left":
			members[last].State, members[last].Since = NodeState(word), at(when)
		case "silent":
			members[last].Silent = at(when)
		case "until":
			members[last].Until = at(when)
		case "released":
			released[members[last].Name] = true
		case "unheard":
			members[last].Unheard = true
		case "kubelet-down":
			members[last].KubeletDown, members[last].kubeletDownSince = true, at(when)
		default:
			members = append(members, NodeHealth{Name: word})
		}
	}
	return members, released
}

func TestJudge(t *testing.T) {
	tests := []struct {
		name    string
		members string
		want    string // nodes that are not kept, as name:verdict; + if its pods are unready, ! if the node is
	}{
		{"all well", "n1 alive n2 alive n3 alive", ""},
		{"one is silent", "n1 alive n2 suspect@-1 n3 alive", "n2:doubt+"},
		{"one of three dies", "n1 alive n2 dead n3 alive", "n2:evict+!"},
		{"one of two dies: half is not more than half", "n1 alive n2 dead", "n2:evict+!"},
		{"one of two is silent", "n1 alive n2 suspect", "n2:doubt+"},
		{"two of three at once", "n1 alive n2 dead@-3 n3 dead@-3", "n2:hold+! n3:hold+!"},
		{"four of five at once", "n1 alive n2 dead@-3 n3 dead@-3 n4 dead@-3 n5 dead@-3", "n2:hold+! n3:hold+! n4:hold+! n5:hold+!"},
		{"two of five at once", "n1 alive n2 alive n3 alive n4 dead n5 dead", "n4:evict+! n5:evict+!"},
		{"the first is declared dead while the rest is still suspect", "n1 alive n2 dead@-2.5 n3 suspect@-2.5", "n2:hold+! n3:doubt+"},
		{"at first the endpoints of most members stay", "n1 alive n2 suspect@-1 n3 suspect@-1.5", "n2:doubt n3:doubt"},
		{"those of fewer do not", "n1 alive n2 alive n3 suspect@0", "n3:doubt+"},
		{"one after the other: the last of five, each given up before", "n1 alive n2 dead@-30 released n3 dead@-20 released n4 dead@-10 released n5 dead", "n2:evict+! n3:evict+! n4:evict+! n5:evict+!"},
		{"one after the other, one is only silent yet", "n1 alive n2 dead@-30 released n3 suspect@-1", "n2:evict+! n3:doubt+"},
		{"the second soon after the first is given up: both are held", "n1 alive n2 dead@-2 released n3 dead", "n2:hold+! n3:hold+!"},
		{"a blink soon after: what is given up stays so", "n1 alive n2 dead@-2 released n3 suspect@-1", "n2:evict+! n3:doubt"},
		{"five seconds are enough for a second death", "n1 alive n2 dead@-6 released n3 dead", "n2:evict+! n3:evict+!"},
		{"the eviction limit expires", "n1 alive n2 dead@-301 n3 dead@-299", "n2:evict+! n3:evict+!"},
		{"and not before", "n1 alive n2 dead@-299 n3 dead@-298", "n2:hold+! n3:hold+!"},
		{"when enough are back the rest is given up", "n1 alive n2 dead@-60 n3 alive@-1", "n2:evict+!"},
		{"restarting", "n1 alive n2 restarting@-10 until@50 n3 alive", "n2:wait"},
		{"restarting, by a clock that is hours ahead", "n1 alive n2 restarting@-130 until@7200 n3 alive", "n2:evict+!"},
		{"restarting too long", "n1 alive n2 restarting@-70 until@-1 n3 alive", "n2:evict+!"},
		{"all others restart", "n1 alive n2 restarting until@50 n3 restarting until@40", "n2:wait n3:wait"},
		{"two restart too long", "n1 alive n2 restarting@-70 until@-2 n3 restarting@-70 until@-2", "n2:hold+! n3:hold+!"},
		{"left", "n1 alive n2 left n3 left", "n2:remove n3:remove"},
		{"who left does not count", "n1 alive n2 left n3 left n4 dead", "n2:remove n3:remove n4:evict+!"},
		{"kubelet down", "n1 alive n2 alive kubelet-down@-29", "n2:abandon"},
		{"kubelet down for long", "n1 alive n2 alive kubelet-down@-30", "n2:abandon!"},
		{"not heard of yet", "n1 alive n2 dead@-20 unheard", "n2:expect+!"},
		{"not heard of for long", "n1 alive n2 dead@-61 unheard", "n2:evict+!"},
		{"not heard of for long, with others", "n1 alive n2 dead@-61 unheard n3 dead@-61 unheard", "n2:hold+! n3:hold+!"},
		{"not heard of, given up by the last leader", "n1 alive n2 dead@-1 unheard released", "n2:evict+!"},
		{"many: the window is wider", manyDead(20, 12, -9), "held"},
		{"many, but long ago", manyDead(20, 12, -11), "given up"},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			members, released := parseMembers(t, tt.members)
			judged := judge(at(0), testRules, members, released)
			if len(judged) != len(members) {
				t.Fatalf("%d judgements for %d members", len(judged), len(members))
			}
			if got := show(judged); got != tt.want && !manyMatch(judged, tt.want) {
				t.Errorf("got  %s\nwant %s", got, tt.want)
			}
		})
	}
}

// manyDead returns n members, of which dead have died. All but the last died and were released at
// the given time. The last one died just now.
func manyDead(n, dead int, when float64) string {
	var words []string
	for i := range n {
		switch {
		case i < dead-1:
			words = append(words, fmt.Sprintf("m%d dead@%g released", i, when))
		case i == dead-1:
			words = append(words, fmt.Sprintf("m%d dead@0", i))
		default:
			words = append(words, fmt.Sprintf("m%d alive", i))
		}
	}
	return strings.Join(words, " ")
}

func manyMatch(judged map[string]judgement, want string) bool {
	names, _ := massFailureNodes(judged)
	return want == "held" && len(names) == 12 || want == "given up" && len(names) == 0
}

func show(judged map[string]judgement) string {
	var out []string
	for _, name := range slices.Sorted(maps.Keys(judged)) {
		j := judged[name]
		if j.verdict == VerdictKeep {
			continue
		}
		mark := ""
		if j.unready {
			mark = "+"
		}
		if j.lost {
			mark += "!"
		}
		out = append(out, name+":"+string(j.verdict)+mark)
	}
	return strings.Join(out, " ")
}

// Pods that may run twice are replaced however many members die. They wait only for a member that
// may still be starting, and after a pause of the leader.
func TestJudgeWhoseDeathCounts(t *testing.T) {
	awake := testRules
	awake.woke, awake.wakeGrace = at(-5), 15*time.Second
	tests := []struct {
		name    string
		rules   rules
		members string
		want    string // name@silence of the members whose pods are replaced
	}{
		{"one of three", testRules, "n1 alive n2 dead@-1 n3 alive", "n2@-1"},
		{"two of three at once", testRules, "n1 alive n2 dead@-1 n3 dead@-1", "n2@-1 n3@-1"},
		{"seven of twelve", testRules, manyDead(12, 7, -1), "m0@-1 m1@-1 m2@-1 m3@-1 m4@-1 m5@-1 m6@0"},
		{"released, and then most are gone", testRules, "n1 alive n2 dead@-2 released n3 dead", "n2@-2 n3@0"},
		{"counted from when it fell silent", testRules, "n1 alive n2 dead@-1 silent@-4", "n2@-4"},
		{"restarting for too long, and silent all the time", testRules, "n1 alive n2 restarting@-70 until@-10 silent@-69", "n2@-10"},
		{"suspects", testRules, "n1 alive n2 suspect@-1 n3 suspect@-1", ""},
		{"restarting for too long", testRules, "n1 alive n2 restarting@-70 until@-10", "n2@-10"},
		{"gets time to start", testRules, "n1 alive n2 dead@-59 unheard", ""},
		{"the leader was paused: one", awake, "n1 alive n2 dead@-1 n3 alive", ""},
		{"the leader was paused: all", awake, "n1 alive n2 dead@-1 n3 dead@-1", ""},
		{"the leader was paused: what it held before may be out of date", awake, "n1 alive n2 dead@-900 released n3 dead@-900", ""},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			members, released := parseMembers(t, tt.members)
			judged := judge(at(0), tt.rules, members, released)
			var got []string
			for _, name := range slices.Sorted(maps.Keys(judged)) {
				if silent := judged[name].silent; !silent.IsZero() {
					got = append(got, fmt.Sprintf("%s@%g", name, silent.Sub(at(0)).Seconds()))
				}
			}
			if strings.Join(got, " ") != tt.want {
				t.Errorf("got %v, want %s", got, tt.want)
			}
			if r := tt.rules; !r.woke.IsZero() {
				for name, j := range judge(r.woke.Add(r.wakeGrace), r, members, released) {
					if j.lost && j.silent.IsZero() {
						t.Errorf("%s is not replaced after the grace period: %+v", name, j)
					}
				}
			}
		})
	}
}

// After a pause the leader first ignores members that seem dead, then marks them as not ready, and
// only then moves their pods.
func TestJudgeAfterPause(t *testing.T) {
	r := testRules
	r.wakeGrace = 15 * time.Second
	members, released := parseMembers(t, "n1 alive n2 dead@-60 n3 dead@-60")
	for seconds, want := range map[float64]string{0: "n2:doubt n3:doubt", 1.9: "n2:doubt n3:doubt", 2: "n2:expect+! n3:expect+!", 14.9: "n2:expect+! n3:expect+!", 15: "n2:hold+! n3:hold+!"} {
		r.woke = at(-seconds)
		if got := show(judge(at(0), r, members, released)); got != want {
			t.Errorf("%g s after the pause: %s, want %s", seconds, got, want)
		}
	}
}

// A judgement says when it expires. Judging only at those times gives the same results as judging
// continuously.
func TestJudgementExpiry(t *testing.T) {
	for _, text := range []string{
		"n1 alive n2 dead@-3 n3 dead@-3",
		"n1 alive n2 dead@-2 released n3 dead",
		"n1 alive n2 dead@-2 released n3 suspect@-1",
		"n1 alive n2 restarting@-10 until@50 n3 alive",
		"n1 alive n2 restarting@-10 until@50 n3 restarting@-10 until@45",
		"n1 alive n2 dead@-20 unheard",
		"n1 alive n2 dead@-20 unheard n3 dead@-20 unheard",
		"n1 alive n2 suspect@-0.5 n3 suspect@-0.2",
		"n1 alive n2 alive kubelet-down",
		"awake n1 alive n2 dead@-3 n3 dead@-3 n4 dead@-30 released",
	} {
		rules := testRules
		if rest, ok := strings.CutPrefix(text, "awake "); ok {
			text, rules.woke, rules.wakeGrace = rest, at(-1), 15*time.Second
		}
		members, released := parseMembers(t, text)
		last := judge(at(0), rules, members, released)
		for ms := 0; ms < 400_000; ms += 10 {
			now := at(float64(ms) / 1000)
			judged := judge(now, rules, members, released)
			isDue := false
			for _, j := range last {
				isDue = isDue || !j.until.IsZero() && !now.Before(j.until)
			}
			if show(judged) != show(last) && !isDue {
				t.Errorf("%s: at %.2fs %s became %s before any judgement expired", text, float64(ms)/1000, show(last), show(judged))
			}
			if isDue {
				last = judged
			}
			for name, j := range judged {
				if !j.until.IsZero() && !j.until.After(now) {
					t.Fatalf("%s: at %.2fs the judgement of %s has already expired", text, float64(ms)/1000, name)
				}
			}
		}
	}
}

// Consecutive crashes are all handled, down to one node. The leader may change in between, because
// earlier decisions are read from the Nodes.
func TestJudgeConsecutiveCrashes(t *testing.T) {
	const n = 7
	members := make([]NodeHealth, n)
	for i := range members {
		members[i] = NodeHealth{Name: fmt.Sprint("n", i), State: NodeAlive, Since: at(0)}
	}
	released := map[string]bool{}
	now := at(10)
	for i := range n - 1 {
		members[i].State, members[i].Since = NodeSuspect, now
		if j := judge(now, testRules, members, released)[members[i].Name]; j.verdict != VerdictSuspect || !j.unready {
			t.Fatalf("%d of %d silent: %+v", i+1, n, j)
		}
		now = now.Add(3 * time.Second)
		members[i].State, members[i].Since = NodeDead, now
		for name, j := range judge(now, testRules, members, released) {
			if j.verdict == VerdictEvict {
				released[name] = true
			}
		}
		if len(released) != i+1 {
			t.Fatalf("after %d failures %d nodes are released", i+1, len(released))
		}
		now = now.Add(5 * time.Second)
	}
}
