package hours

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net/netip"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/mootkube/moot/gossip"
	"github.com/mootkube/moot/gossip/simulate"
	"github.com/mootkube/moot/gossip/store"
)

// machines are the nodes of a cluster, with real stores on in-memory disks. Only store is safe for
// concurrent use.
type machines struct {
	*simulate.Cluster
	t       *testing.T
	rng     *rand.Rand
	dir     string // for files that a reboot clears
	change  func(*store.Config)
	explain func(key string) string // describes the history of an object; may be nil
	machine map[*simulate.Node]*machine

	mu sync.Mutex
	up []at
}

// machine is the part of a node that outlives its daemon, and its store.
type machine struct {
	name  string
	disk  *vfs.MemFS
	image *vfs.MemFS   // an earlier copy of the disk
	wrong atomic.Int64 // how far the clock is ahead
	store *store.Store
	ran   chan error
	enter context.CancelFunc
	in    chan struct{} // closed when the node serves, or is stopped before that
}

// firstDay moves the clock into the range of revisions. A synctest bubble's clock starts before
// that range.
const firstDay = 27 * 365 * 24 * time.Hour

// newMachines starts n nodes and waits until they form one cluster.
func newMachines(t *testing.T, n int, seed uint64, change func(*store.Config)) *machines {
	t.Helper()
	simulate.Pass(firstDay)
	m := &machines{
		Cluster: simulate.NewCluster(simulate.NewNetwork(seed), n), t: t, dir: t.TempDir(), change: change,
		rng: rand.New(rand.NewPCG(seed, 3)), machine: map[*simulate.Node]*machine{},
	}
	if os.Getenv("MOOT_GOSSIP_LOG") != "" {
		m.Log = slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelDebug}))
	}
	for _, node := range m.Nodes {
		m.machine[node] = &machine{name: node.Name, disk: vfs.NewCrashableMem()}
	}
	m.Replica = func(n *simulate.Node) gossip.Replica { return gossip.Replicate(m.of(n)) }
	m.Config = func(cfg *gossip.Config) {
		for n, own := range m.machine {
			if n.Name == cfg.Name {
				cfg.Shared, cfg.Now = own.store, own.now
			}
		}
	}
	t.Cleanup(func() {
		for _, n := range m.Nodes {
			m.stop(n)
		}
		simulate.Pass(10 * time.Second) // memberlist ends its last probes
	})
	for _, node := range m.Nodes {
		m.start(node)
		simulate.Pass(time.Millisecond) // so that start times differ
	}
	m.await("all nodes share one term", func() bool { return m.united(m.Nodes) })
	for _, node := range m.Nodes {
		m.do(node, store.Op{Kind: store.OpPut, Key: []byte("/moot/members/" + node.Name), Value: fmt.Appendf(nil,
			`{"number":%d,"address":%q,"version":"v1.0.0"}`, node.Number, node.Addr)})
	}
	return m
}

// await waits until cond holds.
func (m *machines) await(what string, cond func() bool) time.Duration {
	m.t.Helper()
	took, ok := simulate.Await(2*time.Minute, 10*time.Millisecond, cond)
	if !ok {
		m.t.Fatalf("%s: not within two minutes: %s\n%s", what, m.standings(), m.differences())
	}
	return took
}

// differences lists the keys on which the nodes differ.
func (m *machines) differences() (out string) {
	all := map[string]map[string]string{} // key → node → value
	for _, n := range m.Nodes {
		if n.Agent == nil {
			continue
		}
		r, err := m.of(n).Range(m.t.Context(), store.RangeRequest{Key: []byte{0}, End: []byte{0}})
		if err != nil {
			return err.Error()
		}
		for _, kv := range r.KVs {
			if all[string(kv.Key)] == nil {
				all[string(kv.Key)] = map[string]string{}
			}
			all[string(kv.Key)][n.Name] = fmt.Sprintf("%d %.80s", kv.ModRevision, kv.Value)
		}
	}
	for key, has := range all {
		first := has[m.Nodes[0].Name]
		for _, n := range m.Nodes {
			if has[n.Name] != first {
				out += fmt.Sprintf("%s: %q\n", key, has)
				if m.explain != nil {
					out += m.explain(key)
				}
				break
			}
		}
	}
	return out
}

func (m *machines) standings() (out string) {
	for _, n := range m.Nodes {
		if n.Agent == nil {
			out += n.Name + " is down; "
			continue
		}
		at := m.of(n).Position()
		out += fmt.Sprintf("%s is at %d of term %s, its digest is %s, it holds", n.Name, at.Revision, at.Terms.Last(), m.of(n).Digest())
		for _, member := range n.Agent.Members() {
			out += fmt.Sprintf(" %s %s", member.Name, member.State)
		}
		out += "; "
	}
	return out
}

// do performs an idempotent write and retries it if the leader has changed.
func (m *machines) do(n *simulate.Node, op store.Op) {
	m.t.Helper()
	for {
		_, err := m.of(n).Txn(m.t.Context(), store.Txn{Then: []store.Op{op}})
		if err == nil {
			return
		}
		if !errors.Is(err, store.ErrUnknownOutcome) && !errors.Is(err, store.ErrNoLeader) {
			m.t.Fatal(err)
		}
	}
}

func (m *machines) of(n *simulate.Node) *store.Store { return m.machine[n].store }

// united reports whether the nodes consider exactly each other alive and are at the same position
// in one history.
func (m *machines) united(nodes []*simulate.Node) bool {
	first := m.of(nodes[0])
	for _, n := range nodes {
		alive, s := 0, m.of(n)
		for _, member := range n.Agent.Members() {
			if member.State == gossip.StateAlive {
				alive++
			}
		}
		terms := s.Position().Terms
		if alive != len(nodes) || len(terms) == 0 || terms.Last() != first.Position().Terms.Last() ||
			s.Revision() != first.Revision() || s.Digest() != first.Digest() {
			return false
		}
	}
	return true
}

// now reads a machine's clock.
func (m *machine) now() time.Time { return time.Now().Add(time.Duration(m.wrong.Load())) }

func (m *machines) runFile(n *simulate.Node) string { return filepath.Join(m.dir, n.Name) }

// start starts a node like its daemon does: it serves once it has caught up with the members that
// it can reach.
func (m *machines) start(n *simulate.Node) {
	m.t.Helper()
	own := m.machine[n]
	cfg := store.DefaultConfig("store")
	cfg.FS, cfg.Node, cfg.BallastBytes, cfg.MinFreeBytes = own.disk, n.Number, 0, 0
	cfg.Fingerprint, cfg.RunFile, cfg.Now = n.Name, m.runFile(n), own.now
	if m.change != nil {
		m.change(&cfg)
	}
	s, err := store.Open(cfg)
	if err != nil {
		m.t.Fatalf("start %s: %v", n.Name, err)
	}
	own.store, own.ran, n.Replica = s, make(chan error, 1), nil
	go func() { own.ran <- s.Run(context.Background()) }()
	m.Net.PowerOn(n.Addr.Addr())
	var seeds []netip.AddrPort
	for _, other := range m.Nodes {
		if other != n {
			seeds = append(seeds, other.Addr)
		}
	}
	if err := n.Start(seeds...); err != nil {
		m.t.Fatalf("start %s: %v", n.Name, err)
	}
	m.mu.Lock()
	m.up = append(m.up, at{n.Name, s})
	m.mu.Unlock()
	var ctx context.Context
	ctx, own.enter = context.WithCancel(context.Background())
	own.in = make(chan struct{})
	go func(agent *gossip.Agent) {
		defer close(own.in)
		select {
		case <-agent.Ready():
		case <-ctx.Done():
			return
		}
		_ = agent.CatchUp(ctx) // unreachable members time out
	}(n.Agent)
}

// stop shuts a node down cleanly.
func (m *machines) stop(n *simulate.Node) {
	m.t.Helper()
	if n.Agent == nil {
		return
	}
	own := m.machine[n]
	m.mu.Lock()
	for i, other := range m.up {
		if other.store == own.store {
			m.up = append(m.up[:i:i], m.up[i+1:]...)
		}
	}
	m.mu.Unlock()
	own.enter()
	err := n.Stop()
	<-own.in
	if err := errors.Join(err, own.store.Close(), <-own.ran); err != nil {
		m.t.Errorf("stop %s: %v", n.Name, err)
	}
}

// kill ends a node like kill -9: its writes still reach the disk.
func (m *machines) kill(n *simulate.Node) {
	m.t.Helper()
	m.Net.Reset(n.Addr.Addr())
	m.interrupt(n, 100)
}

// crash simulates a power loss: the node's peers receive nothing more, and some unsynced data is
// lost.
func (m *machines) crash(n *simulate.Node) {
	m.t.Helper()
	m.interrupt(n, m.rng.IntN(101))
	if err := os.Remove(m.runFile(n)); err != nil && !errors.Is(err, os.ErrNotExist) {
		m.t.Fatal(err)
	}
}

func (m *machines) interrupt(n *simulate.Node, kept int) {
	m.t.Helper()
	m.Net.PowerOff(n.Addr.Addr()) // it must send nothing during cleanup
	own := m.machine[n]
	after := own.disk.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: kept, RNG: m.rng})
	run, err := os.ReadFile(m.runFile(n))
	if err != nil && !errors.Is(err, os.ErrNotExist) { // absent while a store is suspected of being restored
		m.t.Fatal(err)
	}
	m.stop(n)
	own.disk = after
	if err := os.WriteFile(m.runFile(n), run, 0o600); err != nil {
		m.t.Fatal(err)
	}
}

// at is a running node.
type at struct {
	name  string
	store *store.Store
}

// pick returns a random running node, or false if there is none.
func (m *machines) pick(rng *rand.Rand) (at, bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if len(m.up) == 0 {
		return at{}, false
	}
	return m.up[rng.IntN(len(m.up))], true
}
