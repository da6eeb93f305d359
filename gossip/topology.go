package gossip

import (
	"cmp"
	"math/rand/v2"
	"slices"
	"time"
)

// reselectEvery is how often a member of a large cluster replaces one of the peers that it tails.
const reselectEvery = time.Minute

// peerSelector selects the peers to tail. Up to mesh members, all tail each other. In larger clusters each
// member tails degree others. One is its successor on a ring that all members agree on, which keeps
// the graph connected. The rest are random, and one of them is replaced periodically. Such random
// graphs have a diameter of about log(n)/log(degree).
type peerSelector struct {
	drawn []string
	next  time.Time
}

// due reports whether it is time to replace a random peer.
func (t *peerSelector) due(now time.Time) bool { return len(t.drawn) > 0 && !now.Before(t.next) }

func (t *peerSelector) choose(now time.Time, self string, live map[string]bool, mesh, degree int) map[string]bool {
	if len(live)+1 <= mesh {
		t.drawn = nil
		return live
	}
	t.drawn = slices.DeleteFunc(t.drawn, func(name string) bool { return !live[name] })
	if !now.Before(t.next) {
		t.next = now.Add(reselectEvery/2 + rand.N(reselectEvery))
		if len(t.drawn) >= degree-1 && len(t.drawn) > 0 {
			t.drawn = t.drawn[1:]
		}
	}
	ring := successor(self, live)
	if len(t.drawn) < degree-1 {
		rest := make([]string, 0, len(live))
		for name := range live {
			if name != ring && !slices.Contains(t.drawn, name) {
				rest = append(rest, name)
			}
		}
		slices.Sort(rest)
		rand.Shuffle(len(rest), func(i, j int) { rest[i], rest[j] = rest[j], rest[i] })
		t.drawn = append(t.drawn, rest[:min(len(rest), degree-1-len(t.drawn))]...)
	}
	want := map[string]bool{ring: true}
	for _, name := range t.drawn {
		want[name] = true
	}
	return want
}

// ringPosition returns a member's position on the ring. It is the same on every node.
func ringPosition(name string) uint64 {
	const prime, offset = 1099511628211, 14695981039346656037 // FNV-1a
	h := uint64(offset)
	for i := range len(name) {
		h = (h ^ uint64(name[i])) * prime
	}
	return h ^ h>>29
}

// successor is the live member after self on the ring.
func successor(self string, live map[string]bool) string {
	place := ringPosition(self)
	best, first := "", ""
	for name := range live {
		p := ringPosition(name)
		if first == "" || cmp.Compare(p, ringPosition(first)) < 0 {
			first = name
		}
		if p > place && (best == "" || p < ringPosition(best)) {
			best = name
		}
	}
	return cmp.Or(best, first)
}
