package history

import (
	"cmp"

	"github.com/mootkube/moot/gossip/crdt"
)

// age orders members by start time. The oldest member leads.
type age struct {
	startTime crdt.Timestamp
	name      string // breaks ties
}

func (a age) compare(b age) int {
	return cmp.Or(cmp.Compare(a.startTime, b.startTime), cmp.Compare(a.name, b.name))
}

// before reports whether a has run for longer than b.
func (a age) before(b age) bool { return a.compare(b) < 0 }

func (m *Member) age() age  { return age{m.StartTime, m.Name} }
func (s *status) age() age  { return age{s.StartTime, s.Name} }
func (m *promise) age() age { return age{m.StartTime, m.Name} }
