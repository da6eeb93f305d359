package primary

import (
	"fmt"
	"strings"
	"testing"
)

// members returns one member for each letter.
func members(letters string) (out []Member) {
	for _, name := range letters {
		out = append(out, Member{Name: string(name), ID: string(name)})
	}
	return out
}

func letters(members []Member) string { return strings.Join(names(members), "") }

// recordOf parses components such as "abc ab/a ab@w": a decider follows a slash, a witness an at sign.
func recordOf(components, absent, parked string) Record {
	r := Record{Absent: members(absent)}
	for text := range strings.FieldsSeq(components) {
		rest, witness, _ := strings.Cut(text, "@")
		nodes, decider, _ := strings.Cut(rest, "/")
		r.Components = append(r.Components, Component{Members: members(nodes), Decider: decider, Witness: witness})
	}
	for _, m := range members(parked) {
		r.Parked = append(r.Parked, Parked{Member: m, Identities: []string{testIdentity}})
	}
	return r
}

// parseReports parses text such as "a b:holds,leaving c:wants,disarmed".
func parseReports(text string) (reports []Report) {
	for field := range strings.FieldsSeq(text) {
		r := Report{Member: members(field)[0], Leaving: strings.Contains(field, "leaving"), Disarmed: strings.Contains(field, "disarmed")}
		if strings.Contains(field, "holds") {
			r.Held = []string{testIdentity}
		}
		if strings.Contains(field, "wants") {
			r.Wanted = []string{testIdentity}
		}
		reports = append(reports, r)
	}
	return reports
}

func TestVote(t *testing.T) {
	for _, test := range []struct{ components, present, registered, witness, refusal string }{
		{"", "abc", "abc", "", ""},
		{"", "ab", "abc", "", "meet once"},
		{"abc", "ab", "abcde", "", ""},
		{"abc/a", "ade", "abcde", "", "1 of the 3"},
		{"ab/a", "a", "ab", "", ""},
		{"ab/a", "b", "ab", "", "without a tie-breaker"},
		{"ab", "a", "ab", "", "without a tie-breaker"},
		{"ab@w", "b", "ab", "w", ""},
		{"ab@v ab@w", "b", "ab", "", "without a tie-breaker"},
		{"abcde abc", "cde", "abcde", "", "1 of the 3"},
		{"abcde abc", "ab", "abcde", "", "2 of the 5"},
		{"abc/a", "a", "ab", "", "1 of the 3"},
		{"abc", "a", "a", "", ""},
	} {
		witness, err := recordOf(test.components, "", "").Vote(members(test.present), members(test.registered))
		if witness != test.witness || (err == nil) != (test.refusal == "") || !strings.Contains(fmt.Sprint(err), test.refusal) {
			t.Errorf("%+v: got %q, %v", test, witness, err)
		}
	}
}

func TestStaying(t *testing.T) {
	for reports, want := range map[string]string{
		"a b c": "abc", "a:leaving b": "b", "a:leaving c:leaving": "a", "c:leaving d:leaving": "cd",
	} {
		if got := letters(recordOf("ab", "", "").Staying(parseReports(reports))); got != want {
			t.Errorf("%s: got %s, want %s", reports, got, want)
		}
	}
}

func TestAttempt(t *testing.T) {
	for _, test := range []struct {
		name, reports, expired string
		base, want             Record
	}{
		{"lost", "a b", "", recordOf("abc", "", ""), recordOf("abc ab", "c", "")},
		{"expired", "a b", "c", recordOf("ab", "cd", ""), recordOf("ab", "d", "")},
		{"returned", "a b c:holds", "", recordOf("abc ab", "c", "c"), recordOf("ab abc", "", "")},
		{"leaving", "a b:leaving c:holds,leaving", "", recordOf("abc", "", ""), recordOf("abc a", "", "c")},
		{"disarmed", "a:holds,disarmed b:disarmed", "", recordOf("a", "", ""), recordOf("a ab", "", "a")},
		{"removed", "a", "bx", recordOf("a", "", "bx"), recordOf("a", "", "b")},
	} {
		before, reports := fmt.Sprint(test.base), parseReports(test.reports)
		got := test.base.Attempt(Ballot{}, Component{Members: test.base.Staying(reports)}, reports, members("abcd"),
			func(m Member) Fate { return Fate{Stopped: strings.Contains(test.expired, m.ID)} })
		if fmt.Sprint(got) != fmt.Sprint(test.want) {
			t.Errorf("%s: got %v, want %v", test.name, got, test.want)
		}
		if fmt.Sprint(test.base) != before {
			t.Errorf("%s: the record was changed in place", test.name)
		}
	}
}

func TestGrants(t *testing.T) {
	for _, test := range []struct{ absent, parked, reports, want string }{
		{"", "", "a b:wants", "b"},
		{"", "", "a:wants b:wants", "a"},
		{"", "", "a:wants b:holds", ""},
		{"", "", "a:wants,leaving b c:wants", ""},
		{"c", "", "a:wants b", ""},
		{"", "c", "a:wants b", ""},
		{"", "b", "a:wants b", "a"},
	} {
		got := recordOf("ab", test.absent, test.parked).Grants(parseReports(test.reports))
		if len(got) != len(test.want) || len(got[test.want]) != len(test.want) {
			t.Errorf("%+v: got %v", test, got)
		}
	}
}

func TestFenced(t *testing.T) {
	for id, want := range map[string]bool{"a": false, "b": false, "c": false, "d": true} {
		if got := recordOf("abcd a", "b", "c").Fenced(id); got != want {
			t.Errorf("%s: got %t", id, got)
		}
	}
}

func TestNewer(t *testing.T) {
	attempt := Record{Ballot: Ballot{1, "a"}}
	ordered := []Record{{}, attempt, attempt.Form(), {Ballot: Ballot{1, "b"}}, {Ballot: Ballot{2, "a"}}}
	for i, a := range ordered {
		for j, b := range ordered {
			if a.Newer(b) != (i > j) {
				t.Errorf("%v newer than %v: got %t", a, b, a.Newer(b))
			}
		}
	}
}

func TestParseTieBreaker(t *testing.T) {
	for text, valid := range map[string]bool{"": true, "leader": true, "witness": true, "none": true, "node:a": true, "node:": false, "a": false} {
		if err := new(TieBreaker).Set(text); (err == nil) != valid {
			t.Errorf("%q: got %v", text, err)
		}
	}
}
