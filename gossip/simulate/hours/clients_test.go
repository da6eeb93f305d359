package hours

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/mootkube/moot/gossip/simulate"
	"github.com/mootkube/moot/gossip/store"
	"github.com/mootkube/moot/testbed/history"
)

// clients write and read the same few objects through all nodes.
type clients struct {
	m     *machines
	began time.Time
	stop  context.CancelFunc
	group sync.WaitGroup

	mu      sync.Mutex
	calls   []history.Call
	nothing []history.Call // calls that certainly had no effect, because there was no leader
}

const (
	clientsAtOnce = 5
	callWithin    = 10 * time.Second
	objects       = 6  // at a time
	maxCalls      = 80 // per object; then a new object replaces it
)

func (m *machines) clients(seed uint64) *clients {
	c := &clients{m: m, began: time.Now()}
	ctx, stop := context.WithCancel(context.Background())
	c.stop = stop
	for i := range clientsAtOnce {
		one := &client{clients: c, id: i, rng: rand.New(rand.NewPCG(seed, uint64(i)+10)), known: map[string]uint64{}}
		c.group.Go(func() { one.run(ctx) })
	}
	m.t.Cleanup(func() { c.end() })
	return c
}

// end stops the clients and returns their calls.
func (c *clients) end() []history.Call {
	c.stop()
	c.group.Wait()
	return c.calls
}

func (c *clients) add(call history.Call) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.calls = append(c.calls, call)
}

// key returns the name of one of the current objects.
func (c *clients) key(rng *rand.Rand) string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return fmt.Sprintf("/registry/configmaps/default/%d-%d", len(c.calls)/(objects*maxCalls), rng.IntN(objects))
}

type client struct {
	*clients
	id    int
	rng   *rand.Rand
	known map[string]uint64 // versions last seen
	wrote int
}

func (c *client) run(ctx context.Context) {
	for ctx.Err() == nil {
		simulate.Pass(time.Duration(c.rng.Int64N(int64(400 * time.Millisecond))))
		at, ok := c.m.pick(c.rng)
		if !ok {
			continue
		}
		call := history.Call{Client: c.id, Node: at.name, Key: c.key(c.rng), Op: history.Get}
		call.Base = c.known[call.Key]
		if what := c.rng.IntN(10); what < 6 && call.Base > 0 {
			call.Op = history.Update
			if what == 0 {
				call.Op = history.Delete
			}
		} else if what < 3 {
			call.Op = history.Create
		}
		if call.Op == history.Create || call.Op == history.Update {
			c.wrote++
			call.Value = fmt.Sprintf("%d.%d", c.id, c.wrote)
		}
		c.do(ctx, at.store, call)
	}
}

// do makes a call and records its outcome. Calls that certainly had no effect are recorded
// separately.
func (c *client) do(ctx context.Context, s *store.Store, call history.Call) {
	ctx, cancel := context.WithTimeout(ctx, callWithin)
	defer cancel()
	call.Start = time.Since(c.began)
	res, err := s.Txn(ctx, txn(call))
	call.End = time.Since(c.began)
	switch {
	case errors.Is(err, store.ErrNoLeader):
		c.mu.Lock()
		defer c.mu.Unlock()
		c.nothing = append(c.nothing, call)
		return
	case err != nil:
		call.Outcome = history.Unknown
		delete(c.known, call.Key)
	case call.Op == history.Get:
		call.Outcome = history.Rejected
		delete(c.known, call.Key)
		if kvs := res.Results[0].Range.KVs; len(kvs) > 0 {
			call.Outcome, call.Value, call.Version = history.OK, string(kvs[0].Value), uint64(kvs[0].ModRevision)
			c.known[call.Key] = call.Version
		}
	case !res.Succeeded:
		call.Outcome = history.Rejected
		delete(c.known, call.Key)
	default:
		call.Outcome = history.OK
		delete(c.known, call.Key)
		if call.Op != history.Delete {
			call.Version = uint64(res.Revision)
			c.known[call.Key] = call.Version
		}
	}
	c.add(call)
}

func txn(call history.Call) store.Txn {
	key := []byte(call.Key)
	if call.Op == history.Get {
		return store.Txn{Then: []store.Op{{Kind: store.OpRange, Range: store.RangeRequest{Key: key}}}}
	}
	t := store.Txn{
		If:   []store.Compare{{Key: key, Target: store.TargetMod, Int: int64(call.Base)}},
		Then: []store.Op{{Kind: store.OpPut, Key: key, Value: []byte(call.Value)}},
	}
	switch call.Op {
	case history.Create:
		t.If[0].Int = 0
	case history.Delete:
		t.Then[0] = store.Op{Kind: store.OpDelete, Key: key}
	case history.Get, history.Update:
	}
	return t
}
