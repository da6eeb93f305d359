package history

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"strconv"
	"sync"
	"testing"
	"time"
)

// TestWithoutTheLeadersLink checks that a member that cannot reach the leader writes and reads
// through another member.
func TestWithoutTheLeadersLink(t *testing.T) {
	c := newCluster(t, 3)
	c.linked = true // members learn of each other indirectly
	c.start()
	eventually(t, "all nodes share one term", func() bool { return c.united(c.nodes...) })
	leader := c.find(c.nodes[0].h.status().Leader)
	apart := c.nodes[2]
	if apart == leader {
		apart = c.nodes[1]
	}
	c.net.set(leader.name, apart.name, true)
	took := eventually(t, "the member connects through a relay", func() bool {
		s := apart.h.status()
		return s.Leader == leader.name && !s.Direct
	})
	t.Logf("connected through a relay after %v", took)
	for i := range 20 {
		apart.mustPut("/k", fmt.Sprint(i))
		if got := leader.get("/k"); got != fmt.Sprint(i) {
			t.Fatalf("the leader reads %s", got)
		}
		leader.mustPut("/l", fmt.Sprint(i))
		if got := apart.get("/l"); got != fmt.Sprint(i) {
			t.Fatalf("the disconnected member reads %s", got)
		}
	}
	c.net.set(leader.name, apart.name, false)
	eventually(t, "all are members again", func() bool { return c.united(c.nodes...) && apart.h.status().Direct })
	c.same(c.nodes...)
}

// TestFaults stops, starts, disconnects and partitions members at random while all of them write.
// In the end, every acknowledged write of a unique key must exist. A counter that is incremented
// only while there is no partition must have counted every increment.
func TestFaults(t *testing.T) {
	rounds := 3
	if s := os.Getenv("MOOT_ROUNDS"); s != "" {
		rounds, _ = strconv.Atoi(s)
	}
	for _, parts := range []bool{false, true} {
		t.Run(map[bool]string{false: "one part", true: "several parts"}[parts], func(t *testing.T) {
			seed := uint64(1)
			if s := os.Getenv("MOOT_SEED"); s != "" {
				seed, _ = strconv.ParseUint(s, 10, 64)
			}
			(&storm{t: t, c: newCluster(t, 5), rnd: rand.New(rand.NewPCG(seed, 3)), parts: parts}).run(rounds)
		})
	}
}

type storm struct {
	t     *testing.T
	c     *cluster
	rnd   *rand.Rand
	parts bool

	mu            sync.Mutex
	acked         map[string]string
	done, unknown int
	failed        int
}

func (s *storm) run(rounds int) {
	t, c := s.t, s.c
	c.linked, s.acked = true, map[string]string{}
	c.start()
	eventually(t, "all nodes share one term", func() bool { return c.united(c.nodes...) })
	ctx, stop := context.WithCancel(t.Context())
	var writers sync.WaitGroup
	for i := range c.nodes {
		writers.Go(func() { s.write(ctx, i) })
	}
	for range rounds {
		undo := s.fault()
		time.Sleep(time.Duration(100+s.rnd.IntN(1500)) * time.Millisecond) //nolint:forbidigo // how long a fault lasts
		undo()
		if s.rnd.IntN(2) == 0 {
			c.awaitUnited("all nodes share one term again")
		}
	}
	c.awaitUnited("all nodes share one term at the end")
	stop()
	writers.Wait()
	c.nodes[0].get("/x")
	c.same(c.nodes...)
	missing, listed := 0, map[string]bool{}
	conflicts, err := c.nodes[1].store.Conflicts(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	for _, conflict := range conflicts {
		listed[conflict.Key] = true
	}
	for key, want := range s.acked {
		if got := c.nodes[1].get(key); got != want && !listed[key] {
			if missing++; missing < 10 {
				t.Errorf("%s is %q, want the acknowledged value %q", key, got, want)
			}
		}
	}
	value, _ := strconv.Atoi(c.nodes[2].get("/counter"))
	t.Logf("%d keys, %d missing; %d increments, %d unknown, the counter is at %d; %d writes failed", len(s.acked), missing, s.done, s.unknown, value, s.failed)
	if !s.parts && (value < s.done || value > s.done+s.unknown) {
		t.Error("the counter is wrong")
	}
}

// fault injects a random fault and returns a function that undoes it.
func (s *storm) fault() (undo func()) {
	c := s.c
	victim := c.nodes[s.rnd.IntN(len(c.nodes))]
	if leader := c.find(victim.h.status().Leader); leader != nil && s.rnd.IntN(2) == 0 {
		victim = leader
	}
	switch n := s.rnd.IntN(4); {
	case n == 0 && s.parts: // two sides
		side := c.nodes[:1+s.rnd.IntN(len(c.nodes)-1)]
		s.t.Logf("%d of %d are partitioned off", len(side), len(c.nodes))
		for _, a := range side {
			for _, b := range c.nodes[len(side):] {
				c.net.set(a.name, b.name, true)
			}
		}
		return func() {
			for _, a := range side {
				for _, b := range c.nodes[len(side):] {
					c.net.set(a.name, b.name, false)
				}
			}
		}
	case n <= 1:
		s.t.Logf("%s stops", victim.name)
		victim.stop()
		return victim.start
	case n == 2:
		victim.h.stepDown(s.t.Context(), victim.h.cfg.Lease)
		return func() {}
	default:
		other := c.nodes[s.rnd.IntN(len(c.nodes))]
		if other == victim {
			return func() {}
		}
		s.t.Logf("%s and %s lose their link", victim.name, other.name)
		c.net.set(victim.name, other.name, true)
		return func() { c.net.set(victim.name, other.name, false) }
	}
}

func (s *storm) write(ctx context.Context, i int) {
	pace := time.NewTicker(2 * time.Millisecond)
	defer pace.Stop()
	for n := 0; ctx.Err() == nil; n++ {
		<-pace.C
		node := s.c.nodes[i]
		s.c.mu.Lock()
		up := node.up
		s.c.mu.Unlock()
		if !up {
			continue
		}
		key, value := fmt.Sprintf("/own/%d-%d", i, n%500), fmt.Sprint(n)
		if n%2 == 0 {
			ok, err := increment(node, "/counter")
			s.mu.Lock()
			switch {
			case err != nil:
				s.unknown++
			case ok:
				s.done++
			}
			s.mu.Unlock()
			continue
		}
		_, err := node.put(context.WithoutCancel(ctx), key, value)
		s.mu.Lock()
		if err == nil {
			s.acked[key] = value
		} else {
			delete(s.acked, key) // either value is valid
			s.failed++
		}
		s.mu.Unlock()
	}
}
