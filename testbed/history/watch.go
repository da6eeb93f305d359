package history

import (
	"fmt"
	"time"
)

// Rules that CheckWatches checks.
const (
	VersionBack    = "resourceVersion went back"
	ChangeRepeated = "change delivered again"
	ChangeMissed   = "change missed"
	ChangeUnknown  = "change that nobody made"
	OtherVersion   = "another resourceVersion than the writer's"
)

// Event is a watch event.
type Event struct {
	Node string
	Key  string
	// Value is what was written or deleted.
	Value   string
	Deleted bool
	// Bookmark is an event with nothing but a version.
	Bookmark bool
	Version  uint64
}

func (e Event) String() string {
	if e.Deleted {
		return fmt.Sprintf("%s delivered the delete of %q, version %d", e.Node, e.Value, e.Version)
	}
	return fmt.Sprintf("%s delivered %q, version %d", e.Node, e.Value, e.Version)
}

// Watch is what one client saw: one list of all objects, followed by watches on successive nodes.
type Watch struct {
	Client int
	// Listed is when the list was complete, and Version its resourceVersion.
	Listed  time.Duration
	Version uint64
	// Values are the values of the listed objects.
	Values []string
	Events []Event
	// Complete means that the watch continued until it delivered a change made after all calls.
	Complete bool
}

// change identifies a write by its unique value.
type change struct {
	value   string
	deleted bool
}

// CheckWatches compares watch events with the writes. Each write must have a unique value.
func CheckWatches(watches []Watch, calls []Call) []Violation {
	writes := map[change]Call{}
	for _, c := range calls {
		if c.Op != Get && c.Outcome != Rejected {
			writes[change{c.Value, c.Op == Delete}] = c
		}
	}
	var out []Violation
	for _, w := range watches {
		out = append(out, w.check(writes)...)
		if w.Complete {
			out = append(out, w.missed(calls)...)
		}
	}
	return out
}

func (w Watch) check(writes map[change]Call) (out []Violation) {
	violated := func(rule string, e Event, compared string) {
		out = append(out, Violation{Rule: rule, Key: e.Key, Text: fmt.Sprintf("watch of client %d: %s%s", w.Client, e, compared)})
	}
	seen := map[change]bool{}
	for _, value := range w.Values {
		seen[change{value: value}] = true
	}
	last := w.Version
	for _, e := range w.Events {
		if e.Version < last || e.Version == last && !e.Bookmark {
			violated(VersionBack, e, fmt.Sprintf(", after version %d", last))
		}
		last = max(last, e.Version)
		if e.Bookmark {
			continue
		}
		this := change{e.Value, e.Deleted}
		write, made := writes[this]
		switch {
		case !made || write.Key != e.Key:
			violated(ChangeUnknown, e, "")
		case seen[this]:
			violated(ChangeRepeated, e, "")
		case write.Outcome == OK && !e.Deleted && write.Version != e.Version:
			violated(OtherVersion, e, fmt.Sprintf("; the writer got %d", write.Version))
		}
		seen[this] = true
	}
	return out
}

// missed lists the acknowledged writes that began after the list and were not delivered.
func (w Watch) missed(calls []Call) (out []Violation) {
	seen := map[change]bool{}
	for _, e := range w.Events {
		seen[change{e.Value, e.Deleted}] = true
	}
	for _, c := range calls {
		if c.Op != Get && c.Outcome == OK && c.Start > w.Listed && !seen[change{c.Value, c.Op == Delete}] {
			out = append(out, Violation{Rule: ChangeMissed, Key: c.Key, Text: fmt.Sprintf("watch of client %d: never received %s", w.Client, c)})
		}
	}
	return out
}
