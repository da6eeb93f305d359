package history

import (
	"cmp"
	"fmt"
	"slices"
	"time"
)

// OneHolder is the rule that CheckLeases checks.
const OneHolder = "held by two clients"

// tenure is the period during which a client may rely on a Lease.
type tenure struct {
	client      int
	key         string
	from, until time.Duration
}

// CheckLeases looks for Leases that two clients held at the same time. A client holds a Lease from
// its first acknowledged write until deadline after the start of its last one. Clients must not
// release a Lease: after a late renewal, client-go may release the next holder's Lease.
func CheckLeases(calls []Call, deadline time.Duration) []Violation {
	tenures := tenuresOf(calls, deadline)
	slices.SortFunc(tenures, func(a, b tenure) int { return cmp.Or(cmp.Compare(a.key, b.key), cmp.Compare(a.from, b.from)) })
	var out []Violation
	var longest tenure // this key's tenure that ends last
	for _, h := range tenures {
		if h.key == longest.key && h.client != longest.client && h.from < longest.until {
			out = append(out, Violation{Rule: OneHolder, Key: h.key, Text: fmt.Sprintf(
				"client %d from %s on, and client %d until %s", h.client, h.from, longest.client, longest.until)})
		}
		if h.key != longest.key || h.until > longest.until {
			longest = h
		}
	}
	return out
}

func tenuresOf(calls []Call, deadline time.Duration) []tenure {
	type holder struct {
		key    string
		client int
	}
	var tenures []tenure
	last := map[holder]int{} // index of its last tenure
	for _, c := range slices.SortedFunc(slices.Values(calls), func(a, b Call) int { return cmp.Compare(a.Start, b.Start) }) {
		if c.Op == Get || c.Outcome != OK {
			continue
		}
		who := holder{c.Key, c.Client}
		if i, ok := last[who]; ok && c.Start < tenures[i].until {
			tenures[i].until = c.Start + deadline
			continue
		}
		last[who] = len(tenures)
		tenures = append(tenures, tenure{client: c.Client, key: c.Key, from: c.End, until: c.Start + deadline})
	}
	return slices.DeleteFunc(tenures, func(h tenure) bool { return h.until <= h.from })
}
