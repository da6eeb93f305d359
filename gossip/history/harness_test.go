package history

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"reflect"
	"sync"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/mootkube/moot/gossip/crdt"
	"github.com/mootkube/moot/gossip/store"
)

// network connects the nodes of a test over loopback. A broken link delivers nothing, like an
// unplugged cable. The pending data arrives when the link is repaired.
type network struct {
	mu     sync.Mutex
	down   map[[2]string]bool
	healed chan struct{} // closed when links change
}

func (n *network) set(a, b string, down bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.down[[2]string{min(a, b), max(a, b)}] = down
	close(n.healed)
	n.healed = make(chan struct{})
}

func (n *network) isDown(a, b string) (bool, <-chan struct{}) {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.down[[2]string{min(a, b), max(a, b)}], n.healed
}

// cable is one end of a connection.
type cable struct {
	net.Conn
	net    *network
	a, b   string
	mu     sync.Mutex
	until  time.Time
	closed chan struct{}
	once   sync.Once
}

func (n *network) wrap(c net.Conn, a, b string) *cable {
	return &cable{Conn: c, net: n, a: a, b: b, closed: make(chan struct{})}
}

func (w *cable) Close() error {
	w.once.Do(func() { close(w.closed) })
	return w.Conn.Close()
}

func (w *cable) SetReadDeadline(t time.Time) error {
	w.mu.Lock()
	w.until = t
	w.mu.Unlock()
	return w.Conn.SetReadDeadline(t)
}

func (w *cable) SetDeadline(t time.Time) error {
	return errors.Join(w.SetReadDeadline(t), w.SetWriteDeadline(t))
}

func (w *cable) Read(b []byte) (int, error) {
	n, err := w.Conn.Read(b)
	for {
		down, healed := w.net.isDown(w.a, w.b)
		if !down || err != nil {
			return n, err
		}
		w.mu.Lock()
		until := w.until
		w.mu.Unlock()
		var late <-chan time.Time
		if !until.IsZero() {
			late = time.After(time.Until(until))
		}
		select {
		case <-healed:
		case <-w.closed:
			return 0, net.ErrClosed
		case <-late:
			return 0, os.ErrDeadlineExceeded
		}
	}
}

// node is a member of a test cluster.
type node struct {
	t         *testing.T
	c         *cluster
	name      string
	number    crdt.NodeNumber
	fs        *vfs.MemFS
	startTime crdt.Timestamp
	store     *store.Store
	h         *History
	listen    net.Listener
	cancel    context.CancelFunc
	done      sync.WaitGroup
	up        bool
	disk      *disk // nil if the disk never fails
}

// cluster is a set of nodes with a perfect failure detector.
type cluster struct {
	t     *testing.T
	net   *network
	mu    sync.Mutex
	nodes []*node
	// linked makes a node consider a member alive if it reaches it through another.
	linked bool
}

// reaches reports whether the membership layer considers two nodes connected.
func (c *cluster) reaches(a, b *node) bool {
	if down, _ := c.net.isDown(a.name, b.name); !down {
		return true
	}
	for _, n := range c.nodes {
		one, _ := c.net.isDown(a.name, n.name)
		two, _ := c.net.isDown(n.name, b.name)
		if c.linked && n.up && n != a && n != b && !one && !two {
			return true
		}
	}
	return false
}

func newCluster(t *testing.T, n int) *cluster {
	c := &cluster{t: t, net: &network{down: map[[2]string]bool{}, healed: make(chan struct{})}}
	for i := range n {
		c.nodes = append(c.nodes, &node{t: t, c: c, name: fmt.Sprintf("n%d", i+1), number: crdt.NodeNumber(i + 1), fs: vfs.NewMem()})
	}
	t.Cleanup(func() {
		for _, n := range c.nodes {
			n.stop()
		}
	})
	return c
}

func (c *cluster) start() *cluster {
	for _, n := range c.nodes {
		n.start()
	}
	return c
}

func (c *cluster) find(name string) *node {
	for _, n := range c.nodes {
		if n.name == name {
			return n
		}
	}
	return nil
}

// members returns a node's view of the members.
func (c *cluster) members(self *node) []Member {
	c.mu.Lock()
	defer c.mu.Unlock()
	var out []Member
	for _, n := range c.nodes {
		out = append(out, Member{Name: n.name, Number: n.number, StartTime: n.startTime, Alive: n.up && c.reaches(self, n), Self: n == self, SharesHistory: true})
	}
	return out
}

func (n *node) start() {
	n.t.Helper()
	cfg := store.DefaultConfig("store")
	cfg.FS, cfg.Node, cfg.BallastBytes, cfg.MinFreeBytes, cfg.Fingerprint = n.fs, n.number, 0, 0, n.name
	if n.disk != nil {
		cfg.FS, cfg.MinFreeBytes = n.disk, 1<<20
	}
	log := slog.New(slog.DiscardHandler)
	if os.Getenv("MOOT_HISTORY_LOG") != "" {
		log = slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelDebug})).With("node", n.name)
	}
	cfg.Log = log
	db, err := store.Open(cfg)
	if err != nil {
		n.t.Fatal(err)
	}
	listen, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		n.t.Fatal(err)
	}
	h := New(Config{
		Name: n.name, Store: db, Members: func() []Member { return n.c.members(n) }, Dial: n.dial, Log: log,
		CountAsYoungest: func() {
			n.c.mu.Lock()
			n.startTime = crdt.TimestampAt(time.Now())
			n.c.mu.Unlock()
		},
		Lease: 600 * time.Millisecond, Heartbeat: 100 * time.Millisecond,
	})
	// Others may use the store only after New has set its leader.
	n.c.mu.Lock()
	n.store, n.h, n.listen = db, h, listen
	n.startTime, n.up = crdt.TimestampAt(time.Now()), true
	n.c.mu.Unlock()
	ctx, cancel := context.WithCancel(context.Background())
	storeCtx, cancelStore := context.WithCancel(context.Background())
	n.cancel = cancel
	run := make(chan error, 1)
	go func() { run <- n.store.Run(storeCtx) }()
	n.done.Go(func() { n.accept(ctx) })
	n.done.Go(func() { n.merge(ctx) })
	n.done.Go(func() {
		if err := n.h.Run(ctx); err != nil {
			n.t.Errorf("%s: %v", n.name, err)
		}
		_ = n.listen.Close()
	})
	stop := n.cancel
	n.cancel = func() {
		stop()
		n.done.Wait()
		cancelStore()
		if err := errors.Join(<-run, n.store.Close()); err != nil {
			n.t.Errorf("%s: %v", n.name, err)
		}
	}
}

func (n *node) stop() {
	n.c.mu.Lock()
	up := n.up
	n.up = false
	n.c.mu.Unlock()
	if up {
		n.cancel()
	}
}

// currentStore returns the node's store. Unlike the field, it is safe to use while the node restarts.
func (n *node) currentStore() *store.Store {
	n.c.mu.Lock()
	defer n.c.mu.Unlock()
	return n.store
}

func (n *node) dial(ctx context.Context, name string) (net.Conn, error) {
	to := n.c.find(name)
	for {
		down, healed := n.c.net.isDown(n.name, name)
		if !down {
			break
		}
		select {
		case <-healed:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
	n.c.mu.Lock()
	addr := to.listen.Addr().String()
	n.c.mu.Unlock()
	conn, err := (&net.Dialer{}).DialContext(ctx, "tcp", addr)
	if err != nil {
		return nil, err
	}
	_, err = fmt.Fprintf(conn, "%-8s", n.name)
	return n.c.net.wrap(conn, n.name, name), err
}

func (n *node) accept(ctx context.Context) {
	var streams sync.WaitGroup
	defer streams.Wait()
	for {
		conn, err := n.listen.Accept()
		if err != nil {
			return
		}
		streams.Go(func() {
			name := make([]byte, 8)
			if _, err := io.ReadFull(conn, name); err != nil {
				return
			}
			var peer string
			_, _ = fmt.Sscan(string(name), &peer)
			n.h.Serve(ctx, n.c.net.wrap(conn, n.name, peer), peer)
		})
	}
}

// merge merges the other nodes' changes, as package gossip does.
func (n *node) merge(ctx context.Context) {
	tick := time.NewTicker(10 * time.Millisecond)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
		for _, m := range n.c.members(n) {
			if !m.Self && m.Alive && n.h.MergesFrom(m.Name) {
				n.mergeFrom(ctx, n.c.find(m.Name).currentStore())
			}
		}
	}
}

func (n *node) mergeFrom(ctx context.Context, peer *store.Store) {
	if n.store.Vector().Includes(peer.Vector()) {
		return
	}
	tail, err := peer.Tail(ctx, n.store.Vector())
	if err != nil {
		return
	}
	defer tail.Close()
	for {
		frame, err := nextFrame(ctx, tail)
		if err != nil {
			return
		}
		if err := n.store.Apply(ctx, frame.Records, frame.Vector); err != nil || frame.Vector != nil {
			return
		}
	}
}

// nextFrame returns the next frame, or times out if there is nothing to send.
func nextFrame(ctx context.Context, tail *store.Tail) (store.Frame, error) {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	return tail.Next(ctx)
}

func (n *node) put(ctx context.Context, key, value string) (int64, error) {
	res, err := n.currentStore().Txn(ctx, store.Txn{Then: []store.Op{{Kind: store.OpPut, Key: []byte(key), Value: []byte(value)}}})
	return res.Revision, err
}

func (n *node) mustPut(key, value string) int64 {
	n.t.Helper()
	rev, err := n.put(n.t.Context(), key, value)
	if err != nil {
		n.t.Fatalf("put %s through %s: %v", key, n.name, err)
	}
	return rev
}

// get returns the acknowledged value of key.
func (n *node) get(key string) string {
	n.t.Helper()
	if err := n.store.Fresh(n.t.Context()); err != nil {
		n.t.Fatalf("read through %s: %v", n.name, err)
	}
	res, err := n.store.Range(n.t.Context(), store.RangeRequest{Key: []byte(key)})
	if err != nil {
		n.t.Fatal(err)
	}
	if len(res.KVs) == 0 {
		return ""
	}
	return string(res.KVs[0].Value)
}

func eventually(t *testing.T, what string, cond func() bool) time.Duration {
	t.Helper()
	start := time.Now()
	tick := time.NewTicker(2 * time.Millisecond)
	defer tick.Stop()
	for !cond() {
		if time.Since(start) > 2*time.Minute {
			t.Fatalf("%s: not within two minutes", what)
		}
		<-tick.C
	}
	return time.Since(start)
}

// united reports whether the running nodes have one leader and are all members of its term.
func (c *cluster) united(nodes ...*node) bool {
	leader, members := "", 0
	for _, n := range nodes {
		s := n.h.status()
		if s.Leader == "" || leader != "" && s.Leader != leader {
			return false
		}
		leader = s.Leader
		n.h.mu.Lock()
		members = max(members, len(n.h.members)+1)
		n.h.mu.Unlock()
	}
	return members == len(nodes)
}

func (c *cluster) same(nodes ...*node) {
	c.t.Helper()
	eventually(c.t, "all have the same revision", func() bool {
		for _, n := range nodes[1:] {
			if n.store.Revision() != nodes[0].store.Revision() {
				return false
			}
		}
		return true
	})
	all := func(n *node) store.RangeResult {
		r, err := n.store.Range(c.t.Context(), store.RangeRequest{Key: []byte{0}, End: []byte{0}})
		if err != nil {
			c.t.Fatal(err)
		}
		return r
	}
	for _, n := range nodes[1:] {
		if got, want := all(n), all(nodes[0]); !reflect.DeepEqual(got, want) {
			c.t.Errorf("%s has %d keys at %d, %s %d at %d", n.name, len(got.KVs), got.Revision, nodes[0].name, len(want.KVs), want.Revision)
			shown := 0
			for i := range min(len(got.KVs), len(want.KVs)) {
				if a, b := got.KVs[i], want.KVs[i]; !reflect.DeepEqual(a, b) && shown < 3 {
					shown++
					c.t.Errorf("%s=%s %d/%d#%d, %s=%s %d/%d#%d", a.Key, a.Value, a.ModRevision, a.CreateRevision, a.Version, b.Key, b.Value, b.ModRevision, b.CreateRevision, b.Version)
				}
			}
		}
	}
}

// awaitUnited waits until all nodes are united. On a timeout it prints their state.
func (c *cluster) awaitUnited(what string) {
	c.t.Helper()
	defer func() {
		if !c.t.Failed() {
			return
		}
		for _, n := range c.nodes {
			s := n.h.status()
			n.h.mu.Lock()
			c.t.Logf("%s: %s of term %s, follows %q through %q, promised %s, members %v, at %d, shown %d", n.name, s.Role, s.Term, s.Leader,
				n.h.upstream, s.Promised, n.h.members, s.At.Revision, s.Shown)
			for name, f := range n.h.followers {
				c.t.Logf("  %s acknowledged %d, last contact %v ago, open %v, ready %v", name, f.acked, time.Since(f.lease), f.open, f.ready)
			}
			n.h.mu.Unlock()
		}
	}()
	eventually(c.t, what, func() bool { return c.united(c.nodes...) })
}
