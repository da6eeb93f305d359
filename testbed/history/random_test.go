package history

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"
)

// store applies calls sequentially, like a single etcd.
type store struct {
	version uint64
	objects map[string]Call // the last write of each existing object
	events  []Event
}

func (s *store) do(c Call) Call {
	now, exists := s.objects[c.Key]
	allowed := exists && now.Version == c.Base
	switch c.Op {
	case Get:
		allowed = exists
	case Create:
		allowed = !exists
	}
	if !allowed {
		c.Outcome = Rejected
		return c
	}
	c.Outcome = OK
	if c.Op == Get {
		c.Value, c.Version = now.Value, now.Version
		return c
	}
	s.version++
	s.events = append(s.events, Event{Key: c.Key, Value: c.Value, Deleted: c.Op == Delete, Version: s.version})
	if c.Op == Delete {
		delete(s.objects, c.Key)
		return c
	}
	c.Version = s.version
	s.objects[c.Key] = c
	return c
}

// request is a call and the time at which it reaches the store.
type request struct {
	Call
	at time.Duration
}

// randomHistory simulates concurrent clients of a store. Some writes get no response; these are
// applied late or never.
func randomHistory(rnd *rand.Rand, clients, each int) ([]Call, *store) {
	s := &store{version: 100, objects: map[string]Call{}}
	var queue []request
	for client := range clients {
		at := time.Duration(0)
		for range each {
			start := at + time.Duration(rnd.IntN(50)) + 1
			reached := start + time.Duration(rnd.IntN(50))
			at = reached + time.Duration(rnd.IntN(50))
			queue = append(queue, request{Call{Client: client, Node: fmt.Sprint("n", client), Key: fmt.Sprint("k", rnd.IntN(3)), Start: start, End: at}, reached})
		}
	}
	known := map[string]Call{} // by client and key: the last response
	var calls []Call
	for n := 0; len(queue) > 0; n++ {
		i := 0
		for j := range queue {
			if queue[j].at < queue[i].at {
				i = j
			}
		}
		r := queue[i]
		queue = slices.Delete(queue, i, i+1)
		if r.Outcome == Unknown { // applied late
			s.do(r.Call)
			continue
		}
		id := fmt.Sprint(r.Client, r.Key)
		last, read := known[id]
		r.Op, r.Base, r.Value = []Op{Get, Create}[rnd.IntN(2)], 0, fmt.Sprint(n)
		if read && rnd.IntN(4) > 0 {
			r.Op, r.Base = Update, last.Version
			if rnd.IntN(4) == 0 {
				r.Op, r.Value = Delete, last.Value
			}
		}
		if r.Op != Get && rnd.IntN(10) == 0 {
			r.Outcome = Unknown
			calls = append(calls, r.Call)
			if rnd.IntN(2) == 0 {
				r.at += time.Duration(rnd.IntN(500))
				queue = append(queue, r)
			}
			delete(known, id)
			continue
		}
		c := s.do(r.Call)
		calls = append(calls, c)
		delete(known, id)
		if c.Outcome == OK && c.Op != Delete {
			known[id] = c
		}
	}
	return calls, s
}

// Any history from a single store passes, however its calls overlap. One wrong response fails.
func TestRandomHistories(t *testing.T) {
	mutations := map[string]func(*rand.Rand, []Call) ([]Call, bool){
		"a second winner": secondWinner, "a stale read": staleRead, "a false conflict": falseConflict, "a lost write": lostWrite,
	}
	found := map[string]int{}
	for seed := range uint64(300) {
		rnd := rand.New(rand.NewPCG(seed, 0))
		calls, s := randomHistory(rnd, 2+rnd.IntN(4), 60)
		if violations, undecided := CheckObjects(calls, time.Minute); len(violations)+len(undecided) > 0 {
			t.Fatalf("seed %d: valid history: %v, undecided %v", seed, violations, undecided)
		}
		if violations := CheckWatches([]Watch{{Version: 100, Events: s.events, Complete: true}}, calls); len(violations) > 0 {
			t.Fatalf("seed %d: valid watch: %v", seed, violations)
		}
		for name, mutate := range mutations {
			bad, ok := mutate(rnd, slices.Clone(calls))
			if !ok {
				continue
			}
			found[name]++
			if violations, _ := CheckObjects(bad, time.Minute); len(violations) != 1 {
				t.Fatalf("seed %d: %s: %v", seed, name, violations)
			}
		}
	}
	for name := range mutations {
		if found[name] < 100 {
			t.Errorf("%s: tried only %d times", name, found[name])
		}
	}
}

// pick returns a random matching call.
func pick(rnd *rand.Rand, calls []Call, fits func(Call) bool) (int, bool) {
	var all []int
	for i, c := range calls {
		if fits(c) {
			all = append(all, i)
		}
	}
	if len(all) == 0 {
		return 0, false
	}
	return all[rnd.IntN(len(all))], true
}

// secondWinner lets another update succeed from the same version.
func secondWinner(rnd *rand.Rand, calls []Call) ([]Call, bool) {
	i, ok := pick(rnd, calls, func(c Call) bool { return c.Op == Update && c.Outcome == OK })
	if !ok {
		return nil, false
	}
	second := calls[i]
	second.Client, second.Value, second.Version = 9, "second", 1e6
	return append(calls, second), true
}

// staleRead adds a read of a value that was overwritten before the read began.
func staleRead(rnd *rand.Rand, calls []Call) ([]Call, bool) {
	i, ok := pick(rnd, calls, func(c Call) bool { return c.Op == Update && c.Outcome == OK })
	if !ok {
		return nil, false
	}
	j, ok := pick(rnd, calls, func(c Call) bool { return c.Outcome == OK && c.Version == calls[i].Base && c.Key == calls[i].Key })
	if !ok {
		return nil, false
	}
	read := calls[j]
	read.Client, read.Op, read.Base, read.Start, read.End = 9, Get, 0, calls[i].End+1, calls[i].End+2
	return append(calls, read), true
}

// falseConflict adds an update from the newest version, after all calls, that is
// rejected though nobody else can have written.
func falseConflict(_ *rand.Rand, calls []Call) ([]Call, bool) {
	newest := Call{}
	for _, c := range calls {
		if c.Outcome == OK && c.Version > newest.Version {
			newest = c
		}
	}
	if newest.Version == 0 || slices.ContainsFunc(calls, func(c Call) bool {
		return c.Key == newest.Key && c.Base == newest.Version && c.Outcome != Rejected
	}) {
		return nil, false
	}
	end := slices.MaxFunc(calls, func(a, b Call) int { return cmp.Compare(a.End, b.End) }).End
	update := Call{Client: 9, Node: "n9", Key: newest.Key, Op: Update, Base: newest.Version, Value: "refused", Start: end + 1, End: end + 2, Outcome: Rejected}
	return append(calls, update), true
}

// lostWrite removes from the history a write that was read afterwards.
func lostWrite(rnd *rand.Rand, calls []Call) ([]Call, bool) {
	i, ok := pick(rnd, calls, func(c Call) bool {
		return c.Op != Get && c.Op != Delete && c.Outcome == OK && slices.ContainsFunc(calls, func(r Call) bool {
			return r.Op == Get && r.Outcome == OK && r.Version == c.Version
		})
	})
	if !ok {
		return nil, false
	}
	return slices.Delete(calls, i, i+1), true
}

// A watch with missing, repeated or reordered events at one place is detected.
func TestRandomWatches(t *testing.T) {
	for seed := range uint64(200) {
		rnd := rand.New(rand.NewPCG(seed, 1))
		calls, s := randomHistory(rnd, 3, 40)
		acknowledged := map[change]bool{}
		for _, c := range calls {
			if c.Op != Get && c.Outcome == OK {
				acknowledged[change{c.Value, c.Op == Delete}] = true
			}
		}
		i := rnd.IntN(len(s.events) - 1)
		for !acknowledged[change{s.events[i].Value, s.events[i].Deleted}] {
			i = rnd.IntN(len(s.events) - 1)
		}
		for name, events := range map[string][]Event{
			"missed":   slices.Delete(slices.Clone(s.events), i, i+1),
			"repeated": slices.Insert(slices.Clone(s.events), i, s.events[i]),
			"shuffled": slices.SortedFunc(slices.Values(s.events), func(a, b Event) int { return cmp.Compare(a.Version^1, b.Version^1) }),
		} {
			if got := CheckWatches([]Watch{{Version: 100, Events: events, Complete: true}}, calls); len(got) == 0 {
				t.Errorf("seed %d: a change was %s, but no violation was found", seed, name)
			}
		}
	}
}
