package nodes

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"
)

var testRules = rules{evictionDelay: 5 * time.Minute, stallGrace: 50 * time.Second, startupGrace: time.Minute, kubeletGrace: 30 * time.Second, primarySince: at(-1000)}

// at returns a time relative to the tests' fixed start time.
func at(seconds float64) time.Time {
	return time.Unix(1_800_000_000, 0).Add(time.Duration(seconds * float64(time.Second)))
}

// parseMembers parses members and whether a leader has confirmed their death: "n1 dead@-3 confirmed
// n2 alive …".
func parseMembers(t *testing.T, text string) ([]Health, map[string]bool) {
	t.Helper()
	var members []Health
	confirmed := map[string]bool{}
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
		case "alive", "suspect", "restarting", "stalled", "dead", "left":
			members[last].State, members[last].Since = State(word), at(when)
		case "silent":
			members[last].Silent = at(when)
		case "until":
			members[last].Until = at(when)
		case "confirmed":
			confirmed[members[last].Name] = true
		case "not-ready":
			members[last].notReadySince = at(when)
		case "shutdown":
			members[last].shutdownSince = at(when)
		case "unheard":
			members[last].Unheard = true
		case "kubelet-down":
			members[last].KubeletDown, members[last].kubeletDownSince = true, at(when)
		default:
			members = append(members, Health{Name: word})
		}
	}
	return members, confirmed
}

func TestJudge(t *testing.T) {
	minority := testRules
	minority.primarySince = time.Time{}
	for _, tt := range []struct {
		name    string
		rules   rules
		members string
		want    string // see show
	}{
		{"all well", testRules, "n1 alive n2 alive n3 alive", ""},
		{"one is silent", testRules, "n1 alive n2 suspect@-1 n3 alive", "n2:doubt/replicas"},
		{"one of two is silent", testRules, "n1 alive n2 suspect", "n2:doubt"},
		{"most are silent", testRules, "n1 alive n2 suspect@-1 n3 suspect@-1.5", "n2:doubt n3:doubt"},
		{"one dies", testRules, "n1 alive n2 dead@-1 silent@-4 n3 alive", "n2:evict!/spare@-4"},
		{"dead for long", testRules, "n1 alive n2 dead@-50 n3 alive", "n2:evict!/all@-50"},
		{"the last of three", minority, "n1 alive n2 dead@-50 n3 dead@-3", "n2:evict!/replaced@-50 n3:evict!/replaced@-3"},
		{"one of two, perhaps not primary any more", testRules, "n1 alive n2 dead@-9", "n2:evict!/replaced@-9"},
		{"one of two, still primary", testRules, "n1 alive n2 dead@-10", "n2:evict!/spare@-10"},
		{"the last of three, for long", minority, "n1 alive n2 dead@-300 n3 dead@-299", "n2:evict!/all@-300 n3:evict!/replaced@-299"},
		{"stalled", testRules, "n1 alive n2 stalled@-48 silent@-49", "n2:stall"},
		{"stalled for long", testRules, "n1 alive n2 stalled@-900", "n2:stall!/spare@-850"},
		{"restarting", testRules, "n1 alive n2 restarting@-10 until@50 n3 alive", "n2:wait"},
		{"restarting, by a clock that is hours ahead", testRules, "n1 alive n2 restarting@-130 until@7200", "n2:evict!/spare@-10"},
		{"restarting too long", testRules, "n1 alive n2 restarting@-70 until@-1 silent@-69", "n2:evict!/spare@-1"},
		{"left", testRules, "n1 alive n2 left n3 left", "n2:remove n3:remove"},
		{"kubelet down", testRules, "n1 alive n2 alive kubelet-down@-29", "n2:abandon"},
		{"kubelet down for long", testRules, "n1 alive n2 alive kubelet-down@-31", "n2:abandon!/spare@-1"},
		{"not ready", testRules, "n1 alive n2 alive not-ready@-3", "n2:keep@-3"},
		{"shutting down", testRules, "n1 alive n2 alive shutdown@-1", "n2:keep/spare@-1"},
		{"shut down, and not heard of since", testRules, "n1 alive n2 dead unheard shutdown", "n2:expect!/spare@0"},
		{"not heard of yet", testRules, "n1 alive n2 dead@-20 unheard", "n2:expect!/replaced"},
		{"not heard of for long", testRules, "n1 alive n2 dead@-61 unheard", "n2:evict!/all@-61"},
		{"not heard of, but dead for the last leader", testRules, "n1 alive n2 dead@-1 unheard confirmed", "n2:evict!/replaced@-1"},
	} {
		members, confirmed := parseMembers(t, tt.members)
		judged := judge(at(0), tt.rules, members, confirmed)
		if got := show(judged); got != tt.want || len(judged) != len(members) {
			t.Errorf("%s: %d judgements\ngot  %s\nwant %s", tt.name, len(judged), got, tt.want)
		}
	}
}

// show lists the nodes that are not healthy as name:verdict, then ! if the node is lost, then which
// pods leave the endpoints, then when the tolerations of its pods start.
func show(judged map[string]judgement) string {
	var out []string
	for _, name := range slices.Sorted(maps.Keys(judged)) {
		j := judged[name]
		if j.verdict == VerdictKeep && j.isHealthy() {
			continue
		}
		text := name + ":" + string(j.verdict)
		if j.lost {
			text += "!"
		}
		text += []string{"", "/replaced", "/replicas", "/spare", "/all"}[j.withdraw]
		if !j.silent.IsZero() {
			text += fmt.Sprintf("@%g", j.silent.Sub(at(0)).Seconds())
		}
		out = append(out, text)
	}
	return strings.Join(out, " ")
}

// After a pause the leader first ignores members that seem dead, then marks them as not ready, and
// only then moves their pods. The time of a stalled member starts again.
func TestJudgeAfterPause(t *testing.T) {
	r := testRules
	r.wakeGrace = 15 * time.Second
	members, confirmed := parseMembers(t, "n1 alive n2 dead@-900 confirmed n3 stalled@-900")
	for seconds, want := range map[float64]string{0: "n2:doubt", 1.9: "n2:doubt", 2: "n2:expect!/replicas", 14.9: "n2:expect!/replicas", 15: "n2:evict!/all@-900"} {
		r.woke = at(-seconds)
		if got := show(judge(at(0), r, members, confirmed)); got != want+" n3:stall" {
			t.Errorf("%g s after the pause: %s, want %s n3:stall", seconds, got, want)
		}
	}
}

// A judgement says when it expires. Judging only at those times gives the same results as judging
// continuously.
func TestJudgementExpiry(t *testing.T) {
	for _, text := range []string{
		"n1 alive n2 dead@-3 n3 dead@-3",
		"n1 alive n2 stalled@-2 n3 dead",
		"n1 alive n2 dead@-2 confirmed n3 suspect@-1",
		"n1 alive n2 restarting@-10 until@50 n3 alive",
		"n1 alive n2 restarting@-10 until@50 n3 restarting@-10 until@45",
		"n1 alive n2 dead@-20 unheard",
		"n1 alive n2 dead@-20 unheard n3 dead@-20 unheard",
		"n1 alive n2 suspect@-0.5 n3 suspect@-0.2",
		"n1 alive n2 alive kubelet-down",
		"awake n1 alive n2 dead@-3 n3 dead@-3 n4 dead@-30 confirmed",
	} {
		rules := testRules
		if rest, ok := strings.CutPrefix(text, "awake "); ok {
			text, rules.woke, rules.wakeGrace = rest, at(-1), 15*time.Second
		}
		members, confirmed := parseMembers(t, text)
		last := judge(at(0), rules, members, confirmed)
		for ms := 0; ms < 400_000; ms += 10 {
			now := at(float64(ms) / 1000)
			judged := judge(now, rules, members, confirmed)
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
