package history

import (
	"fmt"
	"maps"
	"slices"
)

// CounterSum is the rule that CheckCounters checks.
const CounterSum = "increments lost or repeated"

// CheckCounters compares the counters' final values with their updates. Counters start at zero, and
// each update adds one.
func CheckCounters(calls []Call, last map[string]int) []Violation {
	type count struct{ acknowledged, unknown int }
	counts := map[string]count{}
	for _, c := range calls {
		n := counts[c.Key]
		switch {
		case c.Op != Update:
		case c.Outcome == OK:
			n.acknowledged++
		case c.Outcome == Unknown:
			n.unknown++
		}
		counts[c.Key] = n
	}
	var out []Violation
	for _, key := range slices.Sorted(maps.Keys(counts)) {
		if n := counts[key]; last[key] < n.acknowledged || last[key] > n.acknowledged+n.unknown {
			out = append(out, Violation{Rule: CounterSum, Key: key, Text: fmt.Sprintf(
				"%d after %d acknowledged increments and %d unknown ones", last[key], n.acknowledged, n.unknown)})
		}
	}
	return out
}
