package hours

import (
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mootkube/moot/gossip/simulate"
	"github.com/mootkube/moot/testbed/history"
)

// TestHours runs clusters of three to five nodes with one node or link fault at a time, for a total
// of MOOT_HOURS node-hours, starting at seed MOOT_SEED. Clients on all nodes must get the same
// responses as from a single etcd.
func TestHours(t *testing.T) {
	goal, seed := time.Hour, uint64(1)
	if n, err := strconv.ParseFloat(os.Getenv("MOOT_HOURS"), 64); err == nil {
		goal = time.Duration(n * float64(time.Hour))
	}
	if n, err := strconv.ParseUint(os.Getenv("MOOT_SEED"), 10, 64); err == nil {
		seed = n
	}
	began := time.Now()
	lived := time.Duration(0)
	for ; lived < goal && !t.Failed(); seed++ {
		t.Run(strconv.FormatUint(seed, 10), func(t *testing.T) { lived += live(t, seed) })
	}
	t.Logf("simulated %v of node time in %v", lived.Round(time.Minute), time.Since(began).Round(time.Second))
}

const faults = 20 // per cluster

// live runs one cluster and returns the total running time of its nodes.
func live(t *testing.T, seed uint64) (lived time.Duration) {
	nodes := 3 + int(seed%3)
	var calls, nothing []history.Call
	var done []string
	synctest.Test(t, func(t *testing.T) {
		m := newMachines(t, nodes, seed, nil)
		c := m.clients(seed)
		for range faults {
			done = append(done, fmt.Sprint(time.Since(c.began), ": ", m.fault()))
			m.await("the cluster recovers", func() bool { return m.united(m.Nodes) })
			simulate.Pass(time.Duration(m.rng.Int64N(int64(20 * time.Second))))
		}
		calls, nothing = c.end(), c.nothing
		m.await("the cluster recovers at the end", func() bool { return m.united(m.Nodes) })
		lived = time.Since(c.began) * time.Duration(nodes)
	})
	violations, undecided := history.CheckObjects(calls, time.Minute)
	unknown := 0
	for _, call := range calls {
		if call.Outcome == history.Unknown {
			unknown++
		}
	}
	t.Logf("%d nodes, %v, %d calls, %d without an answer, %d undecided",
		nodes, lived/time.Duration(nodes), len(calls), unknown, len(undecided))
	for _, v := range violations {
		t.Errorf("%s\n%s", v, strings.Join(done, "\n"))
		for _, call := range slices.Concat(calls, nothing) {
			if call.Key == v.Key {
				t.Logf("%v to %v by %d at %s", call.Start, call.End, call.Client, call)
			}
		}
	}
	return lived
}

// fault breaks one node, or the link between two, and repairs it.
func (m *machines) fault() (what string) {
	n := m.Nodes[m.rng.IntN(len(m.Nodes))]
	away := time.Duration(m.rng.Int64N(int64(15 * time.Second)))
	switch m.rng.IntN(4) {
	case 0:
		what = "stop " + n.Name
		m.stop(n)
	case 1:
		what = "kill " + n.Name
		m.kill(n)
	case 2:
		what = "crash " + n.Name
		m.crash(n)
	default:
		other := m.Nodes[m.rng.IntN(len(m.Nodes))]
		if other != n {
			what = "break the link of " + n.Name + " and " + other.Name
			m.Net.Break(n.Addr.Addr(), other.Addr.Addr())
		}
	}
	simulate.Pass(away)
	m.Net.Heal()
	if n.Agent == nil {
		m.start(n)
	}
	return fmt.Sprint(what, " for ", away)
}
