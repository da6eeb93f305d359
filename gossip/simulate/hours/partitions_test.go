package hours

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/mootkube/moot/gossip/crdt"
	"github.com/mootkube/moot/gossip/simulate"
	"github.com/mootkube/moot/gossip/store"
)

const objectsFrom = "/registry/configmaps/default/"

func (m *machines) put(n *simulate.Node, name, value string) {
	m.t.Helper()
	m.do(n, store.Op{Kind: store.OpPut, Key: []byte(objectsFrom + name), Value: fmt.Appendf(nil,
		`{"apiVersion":"v1","kind":"ConfigMap","metadata":{"name":%q,"uid":"u-%s"},"data":{"a":%q}}`, name, name, value)})
}

func (m *machines) delete(n *simulate.Node, name string) {
	m.t.Helper()
	m.do(n, store.Op{Kind: store.OpDelete, Key: []byte(objectsFrom + name)})
}

func (m *machines) has(n *simulate.Node, name string) bool {
	m.t.Helper()
	r, err := m.of(n).Range(m.t.Context(), store.RangeRequest{Key: []byte(objectsFrom + name)})
	if err != nil {
		m.t.Fatal(err)
	}
	return len(r.KVs) > 0
}

// partition separates some nodes from the others and waits until both sides accept writes.
func (m *machines) partition(some ...*simulate.Node) {
	m.t.Helper()
	var addrs []netip.Addr
	var rest []*simulate.Node
	for _, n := range m.Nodes {
		if member(n, some) {
			addrs = append(addrs, n.Addr.Addr())
		} else {
			rest = append(rest, n)
		}
	}
	m.Net.Partition(addrs...)
	m.await("each side has its own term", func() bool { return m.united(some) && m.united(rest) })
}

func member(n *simulate.Node, of []*simulate.Node) bool { return slices.Contains(of, n) }

// forgot reports whether a node has dropped tombstones that a replica with the version vector had
// has not seen.
func (m *machines) forgot(n *simulate.Node, had crdt.Vector) bool {
	tail, err := m.of(n).Tail(m.t.Context(), had)
	if err == nil {
		tail.Close()
	}
	return errors.Is(err, store.ErrForgotten)
}

// TestLongPartition keeps tombstones only briefly, except for those that absent members still need.
// On both sides, deleted objects must stay deleted and no write may be lost.
func TestLongPartition(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newMachines(t, 3, 1, func(cfg *store.Config) { cfg.TombstoneKeep, cfg.HistoryEntries = 1, 10 })
		n1, n2, n3 := m.Nodes[0], m.Nodes[1], m.Nodes[2]
		for i := range 4 {
			m.put(n1, fmt.Sprint("old-", i), "1")
		}
		had := m.of(n1).Vector()
		m.await("all nodes have the write", func() bool { return m.united(m.Nodes) })
		m.partition(n3)
		simulate.Pass(15 * time.Minute) // the absent members have received nothing since
		for i, n := range []*simulate.Node{n1, n3} {
			m.delete(n, fmt.Sprint("old-", i))
			m.put(n, "new-"+n.Name, "1")
			m.put(n, "old-3", n.Name)
			for k := range 200 {
				m.put(n, fmt.Sprint("busy-", k%2), n.Name)
				m.delete(n, fmt.Sprint("busy-", k%2))
			}
		}
		simulate.Pass(time.Minute)
		if m.forgot(n1, had) || m.forgot(n3, had) {
			t.Error("a tombstone was dropped before an absent member saw it")
		}
		m.Net.Heal()
		m.await("all nodes share one term again", func() bool { return m.united(m.Nodes) })
		for name, there := range map[string]bool{"old-0": false, "old-1": false, "old-2": true, "old-3": true, "new-n1": true, "new-n3": true} {
			if m.has(n2, name) != there {
				t.Errorf("%s exists: %v, want %v", name, !there, there)
			}
		}
		m.await("tombstones that all members have seen are dropped", func() bool {
			m.put(n1, "busy", "1")
			return m.forgot(n1, had)
		})
	})
}

// TestPartitions partitions clusters repeatedly, starting at seed MOOT_SEED, while both sides
// create, change and delete objects. In the end each object must match its last confirmed write.
func TestPartitions(t *testing.T) {
	first, count := seeds(t, 2)
	for seed := first; seed < first+count; seed++ {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				// Drop tombstones only when all members have them. With clocks that are hours
				// wrong, an age limit would drop them immediately.
				m := newMachines(t, 3+int(seed%3), seed, func(cfg *store.Config) { cfg.HistoryEntries = 50 })
				p := &partitioner{machines: m, want: map[string]string{}, trace: map[string][]string{}}
				m.explain = p.explain
				for range 8 {
					p.change()
					p.split()
				}
				p.check()
			})
		})
	}
}

// seeds returns the first seed and the number of seeds, from MOOT_SEED and MOOT_SEEDS. The default
// number is few.
func seeds(t *testing.T, few uint64) (first, count uint64) {
	t.Helper()
	first, count = 1, few
	for name, n := range map[string]*uint64{"MOOT_SEED": &first, "MOOT_SEEDS": &count} {
		if value := os.Getenv(name); value != "" {
			var err error
			if *n, err = strconv.ParseUint(value, 10, 64); err != nil {
				t.Fatalf("%s: %v", name, err)
			}
		}
	}
	return first, count
}

// partitioner writes to a cluster that is partitioned repeatedly. During a partition, each object
// is written on one side only.
type partitioner struct {
	*machines
	want  map[string]string // object → value, empty for one that was deleted
	names []string
	trace map[string][]string // object → its history; "" → the history of the nodes
}

func (p *partitioner) say(name, format string, args ...any) {
	p.trace[name] = append(p.trace[name], time.Now().Format("15:04:05.000 ")+fmt.Sprintf(format, args...))
}

func (p *partitioner) explain(key string) string {
	return strings.Join(p.trace[strings.TrimPrefix(key, objectsFrom)], "\n") + "\nmeanwhile:\n" + strings.Join(p.trace[""], "\n") + "\n"
}

// change gives a node an empty disk, a restored older disk or a wrong clock, at a time when the
// others have all of its changes.
func (p *partitioner) change() {
	n := p.Nodes[p.rng.IntN(len(p.Nodes))]
	own := p.machine[n]
	what := p.rng.IntN(6)
	switch what {
	case 0:
		p.crash(n)
		own.disk = vfs.NewCrashableMem()
	case 1:
		p.crash(n)
		if own.image != nil {
			own.disk, own.image = own.image, nil
		}
	case 2:
		own.wrong.Store(p.rng.Int64N(int64(4*time.Hour)) - int64(2*time.Hour))
	default:
		own.image = own.disk.CrashClone(vfs.CrashCloneCfg{})
	}
	p.say("", "change %d of %s, whose clock is %v wrong", what, n.Name, time.Duration(own.wrong.Load()))
	if n.Agent == nil {
		p.start(n)
		p.await("the node rejoins", func() bool { return p.united(p.Nodes) })
	}
}

// split separates some nodes for a while.
func (p *partitioner) split() {
	order := p.rng.Perm(len(p.Nodes))
	some := make([]*simulate.Node, 1+p.rng.IntN(len(order)-1))
	for i := range some {
		some[i] = p.Nodes[order[i]]
	}
	side := map[string]*simulate.Node{}
	p.partition(some...)
	p.say("", "parts: %s", p.standings())
	for range 2 {
		for range 60 {
			p.write(side, p.Nodes[p.rng.IntN(len(p.Nodes))], some)
		}
		long := 20 * time.Second
		if p.rng.IntN(20) == 0 {
			long = 15 * time.Minute
		}
		simulate.Pass(time.Duration(p.rng.Int64N(int64(long))))
	}
	p.Net.Heal()
	p.say("", "healed")
	p.await("all nodes share one term again", func() bool { return p.united(p.Nodes) })
}

// write changes one object through a node on the side that owns the object.
func (p *partitioner) write(side map[string]*simulate.Node, n *simulate.Node, some []*simulate.Node) {
	p.t.Helper()
	name := fmt.Sprint("c", len(p.names))
	if len(p.names) > 0 && p.rng.IntN(3) > 0 {
		name = p.names[p.rng.IntN(len(p.names))]
	} else {
		p.names = append(p.names, name)
	}
	if by := side[name]; by == nil {
		side[name] = n
	} else if member(by, some) != member(n, some) {
		return
	}
	if p.want[name] != "" && p.rng.IntN(3) == 0 {
		p.delete(n, name)
		p.want[name] = ""
		p.say(name, "%s deletes it", n.Name)
		return
	}
	p.want[name] = fmt.Sprint(p.rng.Uint32())
	p.put(n, name, p.want[name])
	p.say(name, "%s puts %s", n.Name, p.want[name])
}

func (p *partitioner) check() {
	p.t.Helper()
	r, err := p.of(p.Nodes[0]).Range(p.t.Context(), store.RangeRequest{Key: []byte(objectsFrom), End: []byte(objectsFrom + "\xff")})
	if err != nil {
		p.t.Fatal(err)
	}
	have := map[string]string{}
	for _, kv := range r.KVs {
		have[strings.TrimPrefix(string(kv.Key), objectsFrom)] = string(kv.Value)
	}
	for name, want := range p.want {
		if got, there := have[name]; there != (want != "") || !strings.Contains(got, strconv.Quote(want)) && want != "" {
			p.t.Errorf("%s is %q, want %q:\n%s", name, got, want, p.explain(objectsFrom+name))
		}
	}
}
