package store

import (
	"bytes"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/mootkube/moot/gossip/crdt"
)

// cluster is a set of replicas that exchange changes step by step.
type cluster struct {
	t        *testing.T
	rng      *rand.Rand
	replicas []*replica
	keys     []string
	acked    []ackedWrite
	uids     int
	forgot   bool // tombstones may differ
	trace    []string
	names    map[crdt.Origin]string
}

type ackedWrite struct {
	key string
	dot crdt.Dot
}

func newCluster(t *testing.T, seed uint64, n int, change func(*Config)) *cluster {
	c := &cluster{t: t, rng: rand.New(rand.NewPCG(seed, 1)), names: map[crdt.Origin]string{}}
	for i := range n {
		r := &replica{cluster: c, id: i, fs: vfs.NewCrashableMem(), tails: make([]*Tail, n)}
		r.cfg = testConfig(t)
		r.cfg.Node = crdt.NodeNumber(i + 1)
		r.cfg.RecentBytes, r.cfg.ReadBytes = 1, 1 // reads go to the log
		r.cfg.BallastBytes = 0
		if change != nil {
			change(&r.cfg)
		}
		c.replicas = append(c.replicas, r)
		r.open()
	}
	return c
}

// say records a step in the trace that is logged on failure.
func (c *cluster) say(format string, args ...any) {
	c.trace = append(c.trace, fmt.Sprintf(format, args...))
}

func (c *cluster) dot(d crdt.Dot) string { return fmt.Sprint(c.names[d.Origin], ".", d.Seq) }

func (c *cluster) vector(v crdt.Vector) string {
	var all []string
	for o, seq := range v {
		all = append(all, c.dot(crdt.Dot{Origin: o, Seq: seq}))
	}
	slices.Sort(all)
	return fmt.Sprint(all)
}

func (c *cluster) records(rs []*crdt.Record) string {
	var all []string
	for _, r := range rs {
		all = append(all, fmt.Sprintf("%s %s%v deleted=%v joined=%v", r.Key, c.dot(r.Dot), c.vector(r.Seen()), r.Deleted, r.Joined()))
	}
	return strings.Join(all, "; ")
}

// settle exchanges frames until there are none left.
func (c *cluster) settle() {
	c.t.Helper()
	n := len(c.trace)
	for news := true; news; {
		if news = false; len(c.trace) > n+10_000 {
			c.t.Fatalf("the replicas never stop exchanging frames:\n%s", strings.Join(c.trace[n+9_900:], "\n"))
		}
		for _, r := range c.replicas {
			for _, from := range c.replicas {
				for r != from && r.pull(from) {
					news = true
				}
			}
		}
	}
}

// check compares the replicas after they have settled.
func (c *cluster) check() {
	c.t.Helper()
	defer func() {
		if c.t.Failed() {
			c.t.Log(strings.Join(c.trace, "\n"))
		}
	}()
	first := c.replicas[0]
	want := first.state()
	for _, r := range c.replicas {
		if got := r.state(); !maps.Equal(got, want) {
			for key := range want {
				if got[key] != want[key] {
					c.t.Errorf("%s is %s on replica %d, %s on 0", key, r.describe(key), r.id, first.describe(key))
				}
			}
			c.t.Fatalf("replica %d has %d keys, replica 0 has %d", r.id, len(got), len(want))
		}
		if r.s.Digest() != first.s.Digest() {
			c.t.Fatalf("replica %d has digest %s, replica 0 has %s", r.id, r.s.Digest(), first.s.Digest())
		}
		if a, b := r.s.Vector(), first.s.Vector(); !a.Includes(b) || !b.Includes(a) {
			c.t.Fatalf("replica %d has version vector %v, replica 0 has %v", r.id, a, b)
		}
		r.drain()
		r.checkSeen()
		r.checkDigest()
	}
	c.checkAcked()
}

// checkSeen compares what the watcher saw with the store's content.
func (r *replica) checkSeen() {
	r.t.Helper()
	res, err := r.s.Range(r.t.Context(), RangeRequest{Key: []byte{0}, End: []byte{0}})
	if err != nil {
		r.t.Fatal(err)
	}
	for _, kv := range res.KVs {
		if saw := r.seen[string(kv.Key)]; !bytes.Equal(saw.Value, kv.Value) || saw.ModRevision != kv.ModRevision {
			r.t.Fatalf("replica %d: watcher saw %+v, the store has %+v", r.id, saw, kv)
		}
	}
	if len(res.KVs) != len(r.seen) {
		r.t.Fatalf("replica %d: watcher saw %d keys, the store has %d", r.id, len(r.seen), len(res.KVs))
	}
}

// checkDigest compares the incrementally updated digest with a recomputed one.
func (r *replica) checkDigest() {
	r.t.Helper()
	var want Digest
	r.s.view.Load().items.Ascend(func(it *item) bool {
		if !classOf(it.key).counted() || it.newest().deleted {
			return true
		}
		rec, err := r.s.record(it.newest())
		if err != nil {
			r.t.Fatal(err)
		}
		want.Sum += digestOf(rec)
		want.Keys++
		return true
	})
	if got := r.s.Digest(); got != want {
		r.t.Fatalf("replica %d: digest is %s, want %s", r.id, got, want)
	}
}

// checkAcked checks that every acknowledged write is included in its key's state or in the
// forgotten deletes.
func (c *cluster) checkAcked() {
	c.t.Helper()
	s := c.replicas[0].s
	v := s.view.Load()
	for _, w := range c.acked {
		if !s.Vector().Covers(w.dot) {
			c.t.Fatalf("the version vector does not cover write %s of %s", w.dot, w.key)
		}
		it, ok := v.items.Get(&item{key: []byte(w.key)})
		if !ok {
			continue
		}
		rec, err := s.record(it.newest())
		if err != nil {
			c.t.Fatal(err)
		}
		if !rec.Covers(w.dot) && !v.forgotten.Covers(w.dot) {
			c.t.Fatalf("%s does not include the acknowledged write %s", w.key, w.dot)
		}
	}
}

// restart restarts all replicas without replicating in between.
func (c *cluster) restart() {
	for _, r := range c.replicas {
		r.restart()
	}
}

func (c *cluster) step() {
	c.t.Helper()
	n := len(c.replicas)
	r := c.replicas[c.rng.IntN(n)]
	from := c.replicas[(r.id+1+c.rng.IntN(n-1))%n]
	switch d := c.rng.IntN(100); {
	case d < 50:
		r.write()
	case d < 85:
		r.pull(from)
	case d < 90:
		r.hangUp(from)
	case d < 94:
		r.drain()
	case d < 97:
		r.compact()
	case d < 98:
		r.begin(from)
	case d < 99:
		r.restart()
	default:
		c.restart()
	}
}

// replicationSeeds returns the seeds to run: MOOT_SEED repeats one,
// MOOT_HISTORIES runs that many new ones.
func replicationSeeds(quick int) []uint64 {
	if n, err := strconv.ParseUint(os.Getenv("MOOT_SEED"), 10, 64); err == nil {
		return []uint64{n}
	}
	from := uint64(1)
	if n, err := strconv.Atoi(os.Getenv("MOOT_HISTORIES")); err == nil {
		quick, from = n, uint64(time.Now().UnixNano())
	}
	seeds := make([]uint64, quick)
	for i := range seeds {
		seeds[i] = from + uint64(i)
	}
	return seeds
}

// TestReplicasConverge lets three replicas write, exchange frames in random order, disconnect,
// compact, crash and restart. In the end all have the same content, no acknowledged write is
// missing, and every watcher has seen a consistent history.
func TestReplicasConverge(t *testing.T) {
	for _, seed := range replicationSeeds(25) {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			c := newCluster(t, seed, 3, nil)
			for i := range 5 {
				c.keys = append(c.keys, fmt.Sprint("/registry/configmaps/", i), fmt.Sprint("/registry/leases/x/", i))
			}
			for range 300 {
				c.step()
			}
			c.settle()
			c.check()
			c.forgot = true
			all := c.replicas[0].s.Vector()
			for _, r := range c.replicas {
				r.s.SetStable(all)
				put(t, r.s, fmt.Sprint("/registry/after/", r.id), "x")
				r.compact()
				c.say("%d has %s stable", r.id, c.vector(all))
				eventually(t, "tombstones are removed", func() bool { return countTombstonesOf(r.s, durable) == 0 })
			}
			c.settle()
			c.check()
		})
	}
}
