package store

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/mootkube/moot/gossip/crdt"
	"github.com/mootkube/moot/gossip/term"
)

// TestHistoriesMerge: members randomly lead, follow, partition, restart and reconnect. In the end
// all have the same revisions, and no confirmed write is missing.
func TestHistoriesMerge(t *testing.T) {
	for seed := range uint64(30) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) { meet(t, rand.New(rand.NewPCG(seed, 7))) })
	}
}

type meeting struct {
	t      *testing.T
	rnd    *rand.Rand
	cfgs   []Config
	stores []*Store
	stop   []func()
	term   uint64
	wrote  map[string]bool
}

func meet(t *testing.T, rnd *rand.Rand) {
	m := &meeting{t: t, rnd: rnd, wrote: map[string]bool{}}
	for i := range 3 {
		cfg := testConfig(t)
		cfg.Node, cfg.BallastBytes, cfg.FS = crdt.NodeNumber(i+1), 0, vfs.NewMem()
		if rnd.IntN(2) == 0 {
			cfg.HistoryEntries = 20 // so that some need a snapshot
		}
		s, stop := start(t, cfg)
		m.cfgs, m.stores, m.stop = append(m.cfgs, cfg), append(m.stores, s), append(m.stop, stop)
	}
	for range 12 {
		order := rnd.Perm(3)
		switch rnd.IntN(4) {
		case 0: // three sides
			m.side(order[:1])
			m.side(order[1:2])
			m.side(order[2:])
		case 1:
			m.side(order)
		default:
			m.side(order[:2])
			m.side(order[2:])
		}
		if rnd.IntN(3) == 0 {
			i := rnd.IntN(3)
			m.stop[i]()
			m.stores[i], m.stop[i] = start(t, m.cfgs[i])
		}
	}
	m.side([]int{0, 1, 2})
	same(t, m.stores...)
	have := content(t, m.stores[0])
	for key := range m.wrote {
		if _, ok := have[key]; !ok {
			t.Errorf("%s is missing", key)
		}
	}
	for key := range maps.Keys(have) {
		if key[:4] == "/k/d" {
			t.Errorf("%s was deleted by its writer, but is back", key)
		}
	}
}

// side makes members form one side of a partition, led by the first, and write.
func (m *meeting) side(members []int) {
	t := m.t
	leader := m.stores[members[0]]
	var others []*Store
	for _, i := range members[1:] {
		others = append(others, m.stores[i])
		if err := m.stores[i].Promise(t.Context(), term.ID{Number: m.term + 1, Leader: crdt.NodeNumber(members[0] + 1)}); err != nil {
			t.Fatal(err)
		}
	}
	m.term++
	id := term.ID{Number: m.term, Leader: crdt.NodeNumber(members[0] + 1)}
	lead(t, leader, id, others...)
	leader.Confirm(id, 1<<62)
	for _, o := range others {
		for !leader.view.Load().included.includes(o.Vector()) {
			m.merge(o, leader)
		}
	}
	var copies []*copier
	for _, o := range others {
		c := follow(t, leader, o, id)
		c.pull()
		copies = append(copies, c)
	}
	for range m.rnd.IntN(40) {
		key := fmt.Sprintf("/k/%d", m.rnd.IntN(30))
		switch m.rnd.IntN(6) {
		case 0:
			key = fmt.Sprintf("/k/d%d-%d", m.term, m.rnd.IntN(10))
			put(t, leader, key, "gone soon")
			del(t, leader, key)
			continue
		case 1:
			put(t, leader, "/registry/events/"+key, fmt.Sprint(m.term))
			continue
		}
		put(t, leader, key, fmt.Sprintf("%d by %d", m.term, id.Leader))
		m.wrote[key] = true
	}
	for _, c := range copies {
		c.pull()
		same(t, leader, c.to)
		c.feed.Close()
	}
}

// merge makes the leader merge the changes of a member from another side.
func (m *meeting) merge(from, to *Store) {
	tail, err := from.Tail(m.t.Context(), to.Vector())
	if err != nil {
		m.t.Fatal(err)
	}
	defer tail.Close()
	frame, err := tail.Next(m.t.Context())
	for err == nil && frame.PartialSnapshot {
		if err := to.Apply(m.t.Context(), frame.Records, nil); err != nil {
			m.t.Fatal(err)
		}
		frame, err = tail.Next(m.t.Context())
	}
	if err != nil {
		m.t.Fatal(err)
	}
	if err := to.Apply(m.t.Context(), frame.Records, frame.Vector); err != nil {
		m.t.Fatal(err)
	}
	for more := to.Changed(); !to.Vector().Includes(frame.Vector); more = to.Changed() { // peers only wait for the disk
		<-more
	}
}
