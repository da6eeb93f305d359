package hours

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mootkube/moot/gossip/crdt"
	"github.com/mootkube/moot/gossip/simulate"
	"github.com/mootkube/moot/gossip/store"
)

// TestInterruptedWrite lets the leader fail during a write that no other member has, so its client
// gets an unknown outcome. Later successful writes to the object must survive that leader's return.
func TestInterruptedWrite(t *testing.T) {
	key := []byte(objectsFrom + "it")
	object := func(uid, data string) store.Op {
		return store.Op{Kind: store.OpPut, Key: key, Value: fmt.Appendf(nil,
			`{"apiVersion":"v1","kind":"ConfigMap","metadata":{"name":"it","uid":%q},"data":{%s}}`, uid, data)}
	}
	gone := store.Op{Kind: store.OpDelete, Key: key}
	for name, c := range map[string]struct {
		before      *store.Op
		first, next store.Op
		want        string // empty: no object
		listed      bool   // the first write is lost
	}{
		"create and create":           {nil, object("1", `"a":"1"`), object("2", `"a":"2"`), `"uid":"2"},"data":{"a":"2"}`, true},
		"updates of different fields": {new(object("1", `"a":"0"`)), object("1", `"a":"0","b":"1"`), object("1", `"a":"2"`), `"data":{"a":"2"}`, true},
		"delete and update":           {new(object("1", `"a":"0"`)), gone, object("1", `"a":"2"`), `"data":{"a":"2"}`, true},
		"update and delete":           {new(object("1", `"a":"0"`)), object("1", `"a":"1"`), gone, "", true},
		"delete and replacement":      {new(object("1", `"a":"0"`)), gone, object("2", `"a":"2"`), `"uid":"2"},"data":{"a":"2"}`, false},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				m := newMachines(t, 3, 1, nil)
				leader, next := m.Nodes[0], m.Nodes[1]
				m.machine[leader].wrong.Store(int64(time.Minute)) // its timestamps count as later
				if c.before != nil {
					m.do(next, *c.before)
				}
				m.await("all nodes have the write", func() bool { return m.united(m.Nodes) })
				simulate.Pass(10 * time.Second)
				m.Net.PowerOff(leader.Addr.Addr())
				ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
				defer cancel()
				if _, err := m.of(leader).Txn(ctx, store.Txn{Then: []store.Op{c.first}}); err == nil {
					t.Fatal("the write succeeded, want an error")
				}
				m.kill(leader)
				simulate.Pass(10 * time.Second)
				m.do(next, c.next)
				m.start(leader)
				m.await("all nodes share one term", func() bool { return m.united(m.Nodes) })
				conflicts, err := m.of(next).Conflicts(t.Context())
				if err != nil {
					t.Fatal(err)
				}
				if listed := slices.ContainsFunc(conflicts, func(c crdt.Conflict) bool { return c.Key == string(key) }); listed != c.listed {
					t.Errorf("the first write is listed as lost: %v, want %v", listed, c.listed)
				}
				for _, n := range m.Nodes {
					switch {
					case c.want == "" && m.has(n, "it"):
						t.Errorf("the deleted object reappeared on %s", n.Name)
					case c.want != "" && !strings.Contains(m.value(n, "it"), c.want):
						t.Errorf("the value on %s is %s, want %s", n.Name, m.value(n, "it"), c.want)
					}
				}
			})
		})
	}
}

// TestInterruptedMerge lets the leader fail while it merges another side's confirmed writes. They
// must still be merged with later writes, although the leader's own last writes lose.
func TestInterruptedMerge(t *testing.T) {
	object := func(data string) store.Op {
		return store.Op{Kind: store.OpPut, Key: []byte(objectsFrom + "it"), Value: fmt.Appendf(nil,
			`{"apiVersion":"v1","kind":"ConfigMap","metadata":{"name":"it","uid":"1"},"data":{%s}}`, data)}
	}
	synctest.Test(t, func(t *testing.T) {
		m := newMachines(t, 3, 1, nil)
		leader, next, apart := m.Nodes[0], m.Nodes[1], m.Nodes[2]
		m.do(leader, object(`"a":"0"`))
		m.await("all nodes have the write", func() bool { return m.united(m.Nodes) })
		m.partition(apart)
		m.do(apart, object(`"a":"0","b":"1"`))
		m.Net.SetLatency(50*time.Millisecond, time.Millisecond)
		simulate.Pass(time.Second)
		m.Net.Heal()
		m.await("the leader has revisions that are not visible yet", func() bool { return m.of(leader).Position().Revision > m.of(leader).Revision() })
		m.Net.Break(leader.Addr.Addr(), next.Addr.Addr())
		m.Net.PowerOff(apart.Addr.Addr())
		m.kill(leader)
		m.kill(apart)
		m.Net.SetLatency(time.Millisecond, 0)
		simulate.Pass(20 * time.Second)
		m.do(next, object(`"a":"0","c":"2"`))
		m.Net.Heal()
		m.start(leader)
		m.await("two nodes share one history", func() bool { return m.united(m.Nodes[:2]) })
		m.start(apart)
		m.await("all nodes share one history", func() bool { return m.united(m.Nodes) })
		if got := m.value(next, "it"); !strings.Contains(got, `"b":"1"`) || !strings.Contains(got, `"c":"2"`) {
			t.Errorf("an acknowledged update was lost: %s", got)
		}
	})
}
