package announce

import (
	"net/netip"
	"time"
)

const (
	// defendAfter is the delay before this node repeats its announcement after another machine
	// announced the same address. It doubles each time, up to defendMost. So two nodes that reach
	// the same clients but not each other do not take turns forever.
	defendAfter, defendMost = 3 * time.Second, 10 * time.Minute
)

// pauses are the delays between the announcements of a new address. It is announced several times
// because packets may be lost.
func pauses() []time.Duration {
	return []time.Duration{100 * time.Millisecond, 900 * time.Millisecond, time.Second, 2 * time.Second}
}

// schedule holds the times of this node's unsolicited announcements.
type schedule map[netip.Addr]*entry

type entry struct {
	from   string        // the candidates that this node was chosen from
	sent   int           // announcements since that choice
	next   time.Time     // zero: none
	defend time.Duration // the pause before the next defence
}

// follow updates the schedule from the choices. It returns the added and removed addresses.
func (s schedule) follow(self string, chosen map[netip.Addr]choice, now time.Time) (added, removed []netip.Addr) {
	for a, c := range chosen {
		switch e := s[a]; {
		case c.node != self:
		case e == nil:
			added = append(added, a)
			fallthrough
		case e.from != c.from:
			s[a] = &entry{from: c.from, next: now, defend: defendAfter}
		}
	}
	for a := range s {
		if chosen[a].node != self {
			removed = append(removed, a)
			delete(s, a)
		}
	}
	return added, removed
}

// contest notes that another machine has announced the address.
func (s schedule) contest(a netip.Addr, now time.Time) {
	e := s[a]
	if e == nil || !e.next.IsZero() && e.next.Before(now.Add(e.defend)) {
		return // it is announced soon anyway
	}
	e.next = now.Add(e.defend)
	e.defend = min(2*e.defend, defendMost)
}

// due returns the addresses to announce now, and the time of the next announcement, or zero.
func (s schedule) due(now time.Time) (addresses []netip.Addr, next time.Time) {
	for a, e := range s {
		if !e.next.IsZero() && !e.next.After(now) {
			addresses = append(addresses, a)
			e.next = time.Time{}
			if e.sent < len(pauses()) {
				e.next = now.Add(pauses()[e.sent])
			}
			e.sent++
		}
		if !e.next.IsZero() && (next.IsZero() || e.next.Before(next)) {
			next = e.next
		}
	}
	return addresses, next
}
