package history

import (
	"slices"
	"strings"
	"testing"
	"time"
)

// call returns a call to the object "x" by a client, through the node with the same number.
func call(client int, start, end time.Duration, op Op, base uint64, value string, outcome Outcome, version uint64) Call {
	return Call{Client: client, Node: []string{"n1", "n2", "n3"}[client], Key: "x", Op: op, Base: base, Value: value, Version: version, Start: start, End: end, Outcome: outcome}
}

func TestCheckObjects(t *testing.T) {
	created := call(0, 0, 1, Create, 0, "a", OK, 10)
	for _, c := range []struct {
		name  string
		calls []Call
		why   string // part of the explanation; "" for a good history
	}{
		{"nothing was asked", nil, ""},
		{"one after the other", []Call{created, call(1, 2, 3, Get, 0, "a", OK, 10), call(1, 4, 5, Update, 10, "b", OK, 11), call(0, 6, 7, Get, 0, "b", OK, 11)}, ""},
		{"a read may see either side of a write under way", []Call{created,
			call(1, 2, 9, Update, 10, "b", OK, 11), call(0, 3, 4, Get, 0, "a", OK, 10), call(2, 5, 6, Get, 0, "b", OK, 11)}, ""},
		{"but not the new one first", []Call{created,
			call(1, 2, 9, Update, 10, "b", OK, 11), call(0, 3, 4, Get, 0, "b", OK, 11), call(2, 5, 6, Get, 0, "a", OK, 10)}, `get: "a"`},
		{"a stale read", []Call{created, call(1, 2, 3, Update, 10, "b", OK, 11), call(2, 4, 5, Get, 0, "a", OK, 10)}, `the object was "b", version 11`},
		{"a version of another node's own", []Call{created, call(1, 2, 3, Get, 0, "a", OK, 12)}, `n2: get: "a", version 12`},
		{"one of two updates is rejected", []Call{created, call(1, 2, 5, Update, 10, "b", OK, 11), call(2, 2, 4, Update, 10, "c", Rejected, 0)}, ""},
		{"two updates succeed from one version", []Call{created, call(1, 2, 4, Update, 10, "b", OK, 11), call(2, 2, 5, Update, 10, "c", OK, 12)}, "n3: update 10"},
		{"a conflict with nothing", []Call{created, call(1, 2, 3, Update, 10, "b", Rejected, 0)}, "n2: update 10"},
		{"a version that goes back", []Call{created, call(1, 2, 3, Update, 10, "b", OK, 9)}, "version 9"},

		{"one create wins until the delete", []Call{created, call(1, 0, 3, Create, 0, "b", Rejected, 0),
			call(0, 4, 5, Delete, 10, "a", OK, 0), call(2, 6, 7, Get, 0, "", Rejected, 0), call(1, 8, 9, Create, 0, "c", OK, 14)}, ""},
		{"two creates win", []Call{created, call(1, 0, 3, Create, 0, "b", OK, 11)}, ": create "},
		{"no create wins", []Call{call(0, 0, 1, Create, 0, "a", Rejected, 0), call(1, 0, 3, Create, 0, "b", Rejected, 0)}, "absent"},
		{"a delete of what has changed", []Call{created, call(1, 2, 3, Update, 10, "b", OK, 11), call(0, 4, 5, Delete, 10, "a", OK, 0)}, "n1: delete 10"},

		{"an unknown write happened, and late", []Call{created, call(1, 2, 3, Update, 10, "b", Unknown, 0),
			call(0, 4, 5, Get, 0, "a", OK, 10), call(0, 6, 7, Get, 0, "b", OK, 12), call(2, 8, 9, Update, 12, "c", OK, 13)}, ""},
		{"an unknown write never happened", []Call{created, call(1, 2, 3, Update, 10, "b", Unknown, 0), call(0, 4, 5, Update, 10, "c", OK, 11)}, ""},
		{"an unknown write explains a conflict", []Call{created, call(1, 2, 3, Update, 10, "b", Unknown, 0), call(0, 4, 5, Update, 10, "c", Rejected, 0)}, ""},
		{"an unknown write was seen and undone", []Call{created, call(1, 2, 3, Update, 10, "b", Unknown, 0),
			call(0, 4, 5, Get, 0, "b", OK, 11), call(0, 6, 7, Get, 0, "a", OK, 10)}, `get: "a"`},
		{"an unknown write happened before it was made", []Call{created, call(0, 2, 3, Get, 0, "b", OK, 11), call(1, 4, 5, Update, 10, "b", Unknown, 0)}, `get: "b"`},
		{"an unknown create and an unknown delete", []Call{call(0, 0, 1, Create, 0, "a", Unknown, 0), call(1, 2, 3, Get, 0, "a", OK, 10),
			call(1, 4, 5, Delete, 10, "a", Unknown, 0), call(2, 6, 7, Create, 0, "b", OK, 12)}, ""},
		{"a read without an answer", []Call{created, call(1, 2, 3, Get, 0, "", Unknown, 0)}, ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			violations, undecided := CheckObjects(c.calls, time.Minute)
			if len(undecided) > 0 {
				t.Fatalf("undecided: %v", undecided)
			}
			if good := len(violations) == 0; good != (c.why == "") {
				t.Fatalf("%v", violations)
			}
			if c.why != "" && !strings.Contains(violations[0].Text, c.why) {
				t.Errorf("%s: does not mention %s", violations[0], c.why)
			}
		})
	}
}

// A check that times out reports the object as undecided.
func TestUndecided(t *testing.T) {
	var calls []Call
	for i := range 40 { // all concurrent, so any order is possible
		calls = append(calls, Call{Client: i, Key: "x", Op: Create, Value: string(rune('a' + i)), Outcome: Unknown, End: 1})
		calls = append(calls, Call{Client: i, Key: "x", Op: Delete, Base: uint64(i + 1), Outcome: Rejected, End: 100})
	}
	calls = append(calls, Call{Key: "x", Op: Get, Value: "none of these", Version: 1, Start: 50, End: 60, Outcome: OK})
	violations, undecided := CheckObjects(calls, 10*time.Millisecond)
	if len(violations) > 0 || !slices.Equal(undecided, []string{"x"}) {
		t.Errorf("%v, undecided %v", violations, undecided)
	}
}

func TestDraw(t *testing.T) {
	violations, _ := CheckObjects([]Call{call(0, 0, 1, Create, 0, "a", OK, 10), call(1, 0, 3, Create, 0, "b", OK, 11)}, time.Minute)
	var page strings.Builder
	if err := violations[0].Draw(&page); err != nil || !strings.Contains(page.String(), "n2: create") {
		t.Errorf("%d bytes, %v", page.Len(), err)
	}
	if err := (Violation{}).Draw(&page); err == nil {
		t.Error("a violation without calls was drawn")
	}
}

func TestCheckCounters(t *testing.T) {
	calls := []Call{
		call(0, 0, 1, Create, 0, "0", OK, 10), call(0, 2, 3, Update, 10, "1", OK, 11), call(1, 2, 3, Update, 10, "1", Rejected, 0),
		call(1, 4, 5, Update, 11, "2", OK, 12), call(2, 4, 5, Update, 12, "3", Unknown, 0),
		{Key: "y", Op: Update, Outcome: OK}, {Key: "z", Op: Get, Outcome: Rejected},
	}
	for last, good := range []bool{false, false, true, true, false} {
		if got := CheckCounters(calls, map[string]int{"x": last, "y": 1}); (len(got) == 0) != good {
			t.Errorf("%d: %v", last, got)
		}
	}
}

func TestCheckLeases(t *testing.T) {
	const deadline = 10
	take := func(client int, start time.Duration) Call {
		return call(client, start, start+1, Update, 0, "me", OK, 0)
	}
	lost := take(1, 5)
	lost.Outcome = Rejected
	elsewhere := take(1, 5)
	elsewhere.Key = "y"
	for _, c := range []struct {
		name  string
		calls []Call
		good  bool
	}{
		{"taken when it ran out", []Call{take(0, 0), take(0, 8), take(1, 18)}, true},
		{"taken before the last renewal ran out", []Call{take(0, 0), take(0, 8), take(1, 15)}, false},
		{"taken again by the same client", []Call{take(0, 0), take(0, 5), take(0, 30)}, true},
		{"held by one, then by another twice", []Call{take(0, 0), take(1, 20), take(1, 25), take(0, 30)}, false},
		{"not taken", []Call{take(0, 0), lost}, true},
		{"two Leases", []Call{take(0, 0), elsewhere}, true},
	} {
		if got := CheckLeases(c.calls, deadline); (len(got) == 0) != c.good {
			t.Errorf("%s: %v", c.name, got)
		}
	}
}

func TestCheckWatches(t *testing.T) {
	calls := []Call{
		call(0, 0, 1, Create, 0, "a", OK, 10), call(0, 4, 5, Update, 10, "b", OK, 11), call(1, 6, 7, Update, 11, "c", Unknown, 0),
		call(0, 8, 9, Delete, 12, "c", OK, 0), call(0, 10, 11, Create, 0, "d", Rejected, 0),
	}
	b, c := Event{Node: "n1", Key: "x", Value: "b", Version: 11}, Event{Node: "n2", Key: "x", Value: "c", Version: 12}
	gone := Event{Node: "n2", Key: "x", Value: "c", Deleted: true, Version: 13}
	with := func(e Event, version uint64) Event { e.Version = version; return e }
	for _, test := range []struct {
		name   string
		events []Event
		rules  []string
	}{
		{"each change once", []Event{b, c, {Bookmark: true, Version: 12}, gone}, nil},
		{"an unknown write was not made", []Event{b, gone}, nil},
		{"a change is missed", []Event{c, gone}, []string{ChangeMissed}},
		{"a delete is missed", []Event{b, c}, []string{ChangeMissed}},
		{"a change comes again on the next node", []Event{b, c, with(c, 13), with(gone, 14)}, []string{ChangeRepeated}},
		{"what was listed comes again", []Event{{Key: "x", Value: "a", Version: 11}, with(b, 12), gone}, []string{ChangeRepeated, OtherVersion}},
		{"the wrong order", []Event{c, b, gone}, []string{VersionBack}},
		{"a bookmark older than events", []Event{b, c, {Bookmark: true, Version: 11}, gone}, []string{VersionBack}},
		{"a version of another node's own", []Event{with(b, 12), with(c, 13), with(gone, 14)}, []string{OtherVersion}},
		{"a rejected write", []Event{b, c, gone, {Key: "x", Value: "d", Version: 14}}, []string{ChangeUnknown}},
	} {
		w := Watch{Listed: 2, Version: 10, Values: []string{"a"}, Events: test.events, Complete: true}
		var rules []string
		for _, v := range CheckWatches([]Watch{w}, calls) {
			rules = append(rules, v.Rule)
		}
		if !slices.Equal(rules, test.rules) {
			t.Errorf("%s: %q, want %q", test.name, rules, test.rules)
		}
	}
	if got := CheckWatches([]Watch{{Listed: 2, Version: 10, Values: []string{"a"}}}, calls); got != nil {
		t.Errorf("an interrupted watch was reported as missing events: %v", got)
	}
}
