package store

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/mootkube/moot/gossip/crdt"
	"github.com/mootkube/moot/gossip/term"
)

// copier copies one store's history to another store.
type copier struct {
	t    *testing.T
	from *Store
	to   *Store
	id   term.ID
	feed *Feed
	copy *Copy
}

// follow makes to a follower of from, the leader of term id.
func follow(t *testing.T, from, to *Store, id term.ID) *copier {
	t.Helper()
	feed, err := from.Feed(to.Position())
	if err != nil {
		t.Fatal(err)
	}
	cp, err := to.Follow(t.Context(), id, feed.Start())
	if err != nil {
		t.Fatal(err)
	}
	return &copier{t: t, from: from, to: to, id: id, feed: feed, copy: cp}
}

// pull copies all available segments and confirms them on both stores.
func (c *copier) pull() {
	c.t.Helper()
	for c.to.Position().Revision < c.from.Position().Revision {
		seg, err := c.feed.Next(c.t.Context())
		if errors.Is(err, ErrCompacted) {
			c.feed.Close()
			again := follow(c.t, c.from, c.to, c.id)
			c.feed, c.copy = again.feed, again.copy
			continue
		}
		if err != nil {
			c.t.Fatal(err)
		}
		if err := c.copy.Append(c.t.Context(), seg); err != nil {
			c.t.Fatal(err)
		}
	}
	c.from.Confirm(c.id, c.to.Position().Revision)
	c.to.Confirm(c.id, c.from.Position().Revision)
	for _, s := range []*Store{c.from, c.to} {
		for s.Revision() != c.from.Position().Revision {
			select {
			case <-time.After(100 * time.Microsecond):
			case <-c.t.Context().Done():
				return
			}
		}
	}
}

// lead makes s the leader of term id.
func lead(t *testing.T, s *Store, id term.ID, others ...*Store) {
	t.Helper()
	after := int64(0)
	for _, o := range others {
		after = max(after, o.Revision(), o.Position().Revision)
	}
	if err := s.Promise(t.Context(), id); err != nil {
		t.Fatal(err)
	}
	if _, err := s.Lead(t.Context(), id, after); err != nil {
		t.Fatal(err)
	}
}

func member(t *testing.T, number int) *Store {
	cfg := testConfig(t)
	cfg.Node, cfg.BallastBytes, cfg.FS = crdt.NodeNumber(number), 0, vfs.NewMem()
	s, _ := start(t, cfg)
	return s
}

// content returns all visible keys with their revisions.
func content(t *testing.T, s *Store) map[string]KeyValue {
	t.Helper()
	res, err := s.Range(t.Context(), RangeRequest{Key: []byte{0}, End: []byte{0}})
	if err != nil {
		t.Fatal(err)
	}
	out := map[string]KeyValue{}
	for _, kv := range res.KVs {
		out[string(kv.Key)] = kv
	}
	return out
}

// same fails unless all stores have the same visible keys and revisions.
func same(t *testing.T, all ...*Store) {
	t.Helper()
	want := content(t, all[0])
	for i, s := range all[1:] {
		got := content(t, s)
		if !reflect.DeepEqual(got, want) || s.Revision() != all[0].Revision() || s.Digest() != all[0].Digest() {
			t.Fatalf("store %d differs at revision %d (%d):\n%v\n%v", i+1, s.Revision(), all[0].Revision(), brief(got), brief(want))
		}
	}
}

func brief(kvs map[string]KeyValue) (out []string) {
	for k, kv := range kvs {
		out = append(out, fmt.Sprintf("%s=%s@%d/%d#%d", k, kv.Value, kv.ModRevision, kv.CreateRevision, kv.Version))
	}
	return out
}

// unanswered puts a key without waiting until it is confirmed.
func unanswered(t *testing.T, s *Store, key, value string) <-chan error {
	t.Helper()
	before, done := s.Position().Revision, make(chan error, 1)
	go func() {
		_, err := s.Txn(context.WithoutCancel(t.Context()), Txn{Then: []Op{{Kind: OpPut, Key: []byte(key), Value: []byte(value)}}})
		done <- err
	}()
	for s.Position().Revision == before {
		select {
		case err := <-done:
			t.Fatalf("put %s is answered before it is confirmed: %v", key, err)
		case <-time.After(time.Millisecond):
		}
	}
	return done
}

func TestFollowerHasTheLeadersHistory(t *testing.T) {
	a, b := member(t, 1), member(t, 2)
	put(t, a, "/registry/pods/old", "1")
	put(t, a, "/registry/events/e", "1")
	put(t, a, "/registry/leases/default/l", `{"kind":"Lease","spec":{"holderIdentity":"x"}}`)
	put(t, b, "/registry/pods/theirs", "1")
	one := term.ID{Number: 1, Leader: 1}
	lead(t, a, one, b)
	if _, err := a.Feed(b.Position()); !errors.Is(err, ErrDiverged) {
		t.Fatalf("a replica may follow before the leader has merged its changes: got %v, want ErrDiverged", err)
	}
	tail, err := b.Tail(t.Context(), a.Vector())
	if err != nil {
		t.Fatal(err)
	}
	defer tail.Close()
	frame, err := tail.Next(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if err := a.Apply(t.Context(), frame.Records, frame.Vector); err != nil {
		t.Fatal(err)
	}
	c := follow(t, a, b, one)
	c.pull()
	same(t, a, b)

	w, err := b.Watch(t.Context(), WatchRequest{Key: []byte{0}, End: []byte{0}, StartRevision: b.Revision() + 1})
	if err != nil {
		t.Fatal(err)
	}
	defer w.Close()
	done := unanswered(t, a, "/registry/pods/new", "1")
	if got := get(t, a, "/registry/pods/new", 0); got != "<none>" {
		t.Errorf("an unreplicated write is visible: %s", got)
	}
	if _, err := b.Txn(t.Context(), Txn{Then: []Op{{Kind: OpPut, Key: []byte("/k"), Value: []byte("v")}}}); !errors.Is(err, ErrFollower) {
		t.Errorf("write on a follower: got %v, want ErrFollower", err)
	}
	c.pull()
	if err := <-done; err != nil {
		t.Fatal(err)
	}
	same(t, a, b)
	if e := (<-w.Events()).Events[0]; string(e.KV.Key) != "/registry/pods/new" || e.KV.ModRevision != a.Revision() {
		t.Errorf("the follower's watcher saw %s at %d", e.KV.Key, e.KV.ModRevision)
	}
}

// TestLeaderChanges: a write that only the old leader had never becomes visible, and its writer
// gets ErrUnknownOutcome.
func TestLeaderChanges(t *testing.T) {
	a, b, c := member(t, 1), member(t, 2), member(t, 3)
	one, two := term.ID{Number: 1, Leader: 1}, term.ID{Number: 2, Leader: 2}
	lead(t, a, one)
	ab, ac := follow(t, a, b, one), follow(t, a, c, one)
	ab.pull()
	done := unanswered(t, a, "/registry/pods/both", "1")
	ab.pull()
	ac.pull()
	if err := <-done; err != nil {
		t.Fatal(err)
	}
	lost := unanswered(t, a, "/registry/pods/tail", "1")

	w, err := c.Watch(t.Context(), WatchRequest{Key: []byte{0}, End: []byte{0}, StartRevision: c.Revision() + 1})
	if err != nil {
		t.Fatal(err)
	}
	defer w.Close()
	lead(t, b, two, a, c)
	bc := follow(t, b, c, two)
	if bc.feed.Start().Snapshot {
		t.Error("an up-to-date follower is sent a snapshot")
	}
	bc.pull()
	done = unanswered(t, b, "/registry/pods/next", "1")
	bc.pull()
	if err := <-done; err != nil {
		t.Fatal(err)
	}
	if e := (<-w.Events()).Events[0]; string(e.KV.Key) != "/registry/pods/next" {
		t.Errorf("the watcher saw %s", e.KV.Key)
	}
	ba := follow(t, b, a, two)
	if s := ba.feed.Start(); !s.Snapshot || s.From == 0 {
		t.Errorf("the old leader continues from %+v", s)
	}
	ba.pull()
	if err := <-lost; !errors.Is(err, ErrUnknownOutcome) {
		t.Errorf("the writer of the lost change got %v", err)
	}
	same(t, a, b, c)
}

// TestOlderVersionRan: writes of a version without shared histories are not part of the shared
// history, so the replica installs a full snapshot again.
func TestOlderVersionRan(t *testing.T) {
	cfg := testConfig(t)
	cfg.FS, cfg.BallastBytes, cfg.RunFile = vfs.NewMem(), 0, t.TempDir()+"/run"
	for _, older := range []bool{false, true} {
		s, stop := start(t, cfg)
		lead(t, s, s.Promised().After(1))
		stop()
		if older {
			db, err := pebble.Open(cfg.FS.PathJoin(cfg.Dir, "log"), &pebble.Options{FS: cfg.FS})
			if err != nil {
				t.Fatal(err)
			}
			if err := errors.Join(db.Set(runKey, []byte("its own"), pebble.Sync), db.Close()); err != nil {
				t.Fatal(err)
			}
		}
		s, stop = start(t, cfg)
		if got := len(s.Position().Terms); (got == 0) != older {
			t.Errorf("after an older version ran (%v) the history has %d terms", older, got)
		}
		stop()
	}
}

// TestPartialSnapshot: if the leader disappears during a snapshot, the follower keeps all its
// earlier changes, also after a restart.
func TestPartialSnapshot(t *testing.T) {
	for _, restart := range []bool{false, true} {
		a := member(t, 1)
		cfg := testConfig(t)
		cfg.Node, cfg.BallastBytes, cfg.FS = 2, 0, vfs.NewMem()
		b, stop := start(t, cfg)
		for i := range 3000 {
			put(t, b, fmt.Sprint("/registry/pods/", i), "old")
		}
		lead(t, a, term.ID{Number: 1, Leader: 1}, b)
		a.Confirm(term.ID{Number: 1, Leader: 1}, 1<<62)
		(&meeting{t: t}).merge(b, a)
		for i := range 9000 {
			if i%3 == 0 {
				put(t, a, fmt.Sprint("/registry/pods/", i), "new")
			}
		}
		c := follow(t, a, b, term.ID{Number: 1, Leader: 1})
		seg, err := c.feed.Next(t.Context())
		if err != nil || seg.Revision != 0 {
			t.Fatalf("want a partial first segment, got %d records, %v", len(seg.Records), err)
		}
		if err := c.copy.Append(t.Context(), seg); err != nil {
			t.Fatal(err)
		}
		if restart {
			stop()
			b, stop = start(t, cfg)
		}
		lead(t, b, term.ID{Number: 2, Leader: 2})
		b.Confirm(term.ID{Number: 2, Leader: 2}, 1<<62)
		put(t, b, "/registry/pods/more", "1")
		for i := range 3000 {
			if got := get(t, b, fmt.Sprint("/registry/pods/", i), 0); got != "old" && got != "new" {
				t.Fatalf("pod %d is %s", i, got)
			}
		}
		stop()
		b, stop = start(t, cfg)
		if got := get(t, b, "/registry/pods/more", 0); got != "1" {
			t.Errorf("after a restart: %s", got)
		}
		stop()
	}
}

// TestSnapshotFromTwoLeaders: the leader disappears during a snapshot, and the next leader does not
// send the keys that it has unchanged.
func TestSnapshotFromTwoLeaders(t *testing.T) {
	a, c := member(t, 1), member(t, 3)
	cfg := testConfig(t)
	cfg.Node, cfg.BallastBytes, cfg.FS = 2, 0, vfs.NewMem()
	b, stop := start(t, cfg)
	one, two := term.ID{Number: 1, Leader: 1}, term.ID{Number: 2, Leader: 3}
	lead(t, a, one)
	ab, ac := follow(t, a, b, one), follow(t, a, c, one)
	done := unanswered(t, a, "/registry/pods/k", "1")
	ab.pull()
	ac.pull()
	if err := <-done; err != nil {
		t.Fatal(err)
	}
	stop()
	b, _ = start(t, cfg)
	b.Resign()
	unanswered(t, a, "/registry/pods/k", "2") // no other replica has this write or the following ones
	for _, key := range []string{"x", "y"} {
		unanswered(t, a, "/registry/pods/"+key, strings.Repeat("x", FrameBytes))
	}
	ab = follow(t, a, b, one)
	seg, err := ab.feed.Next(t.Context())
	if err != nil || seg.Revision != 0 {
		t.Fatalf("want a partial first segment, got %d records, %v", len(seg.Records), err)
	}
	if err := ab.copy.Append(t.Context(), seg); err != nil {
		t.Fatal(err)
	}
	lead(t, c, two, b)
	follow(t, c, b, two).pull()
	same(t, c, b)
}

// TestLeaseOutlivesLeaders: a lease that one leader granted and another keeps alive does
// not expire when the first leads again.
func TestLeaseOutlivesLeaders(t *testing.T) {
	now := time.Now()
	var mu sync.Mutex
	clock := func() time.Time { mu.Lock(); defer mu.Unlock(); return now }
	var stores []*Store
	for i := range 2 {
		cfg := testConfig(t)
		cfg.Node, cfg.BallastBytes, cfg.FS, cfg.Now = crdt.NodeNumber(i+1), 0, vfs.NewMem(), clock
		s, _ := start(t, cfg)
		stores = append(stores, s)
	}
	a, b := stores[0], stores[1]
	one, two := term.ID{Number: 1, Leader: 1}, term.ID{Number: 2, Leader: 2}
	lead(t, a, one)
	a.Confirm(one, 1<<62)
	l, err := a.Grant(t.Context(), 0, 30)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := a.Txn(t.Context(), Txn{Then: []Op{{Kind: OpPut, Key: []byte("/registry/pods/k"), Lease: l.ID}}}); err != nil {
		t.Fatal(err)
	}
	follow(t, a, b, one).pull()
	lead(t, b, two, a)
	b.Confirm(two, 1<<62)
	c := follow(t, b, a, two)
	mu.Lock()
	now = now.Add(20 * time.Second)
	mu.Unlock()
	if _, err := b.KeepAlive(l.ID); err != nil {
		t.Fatal(err)
	}
	c.pull()
	if st, err := a.TimeToLive(l.ID, false); err != nil || st.Remaining < 30 {
		t.Errorf("after a renewal the first leader gives the lease %d s, %v", st.Remaining, err)
	}
}

// TestHistoryOfLowerRevisions: a replica installs a snapshot whose revisions are below its own
// compaction revision, and can be read at once.
func TestHistoryOfLowerRevisions(t *testing.T) {
	a := member(t, 1)
	cfg := testConfig(t)
	cfg.Node, cfg.BallastBytes, cfg.FS, cfg.HistoryEntries = 2, 0, vfs.NewMem(), 10
	cfg.Now = func() time.Time { return time.Now().Add(time.Hour) }
	b, _ := start(t, cfg)
	for i := range 100 {
		put(t, b, "/registry/pods/k", fmt.Sprint(i))
	}
	one := term.ID{Number: 1, Leader: 1}
	lead(t, a, one)
	a.Confirm(one, 1<<62)
	(&meeting{t: t}).merge(b, a)
	follow(t, a, b, one).pull()
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	done := make(chan string, 1)
	go func() {
		r, err := b.Range(ctx, RangeRequest{Key: []byte("/registry/pods/k")})
		done <- fmt.Sprint(len(r.KVs), err)
	}()
	select {
	case got := <-done:
		if got != "1<nil>" && got != "1 <nil>" {
			t.Errorf("read %s", got)
		}
	case <-ctx.Done():
		t.Fatal("the read from the follower timed out")
	}
}

// TestCompactedBeforeTheFork: a replica has compacted a version from before the histories diverged,
// and the leader has that version unchanged. The replica then needs a full snapshot.
func TestCompactedBeforeTheFork(t *testing.T) {
	a := member(t, 1)
	cfg := testConfig(t)
	cfg.Node, cfg.BallastBytes, cfg.FS, cfg.HistoryEntries = 2, 0, vfs.NewMem(), 10
	b, _ := start(t, cfg)
	one, two, three := term.ID{Number: 1, Leader: 1}, term.ID{Number: 2, Leader: 2}, term.ID{Number: 3, Leader: 1}
	lead(t, a, one)
	a.Confirm(one, 1<<62)
	put(t, a, "/registry/pods/k", "both")
	follow(t, a, b, one).pull()
	lead(t, b, two)
	b.Confirm(two, 1<<62)
	put(t, b, "/registry/pods/k", "alone")
	for range 100 {
		put(t, b, "/registry/pods/busy", "x")
	}
	had := b.Vector()
	put(t, a, "/registry/pods/busy", "y")
	if err := a.Apply(t.Context(), nil, had); err != nil { // as if b's changes had been lost in transit
		t.Fatal(err)
	}
	lead(t, a, three, b)
	a.Confirm(three, 1<<62)
	c := follow(t, a, b, three)
	var err error
	for err == nil && b.Position().Revision < a.Position().Revision {
		var seg Segment
		if seg, err = c.feed.Next(t.Context()); err == nil {
			err = c.copy.Append(t.Context(), seg)
		}
	}
	if !errors.Is(err, ErrIncomplete) {
		t.Fatalf("a partial snapshot is treated as complete: %v", err)
	}
	at := b.Position()
	at.Terms = nil
	feed, err := a.Feed(at)
	if err != nil {
		t.Fatal(err)
	}
	if c.copy, err = b.Follow(t.Context(), three, feed.Start()); err != nil {
		t.Fatal(err)
	}
	c.feed = feed
	c.pull()
	same(t, a, b)
}
