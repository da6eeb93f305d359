package store

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mootkube/moot/gossip/crdt"
)

// pair returns two empty replicas.
func pair(t *testing.T, change func(*Config)) (a, b *replica) {
	c := newCluster(t, 1, 2, change)
	return c.replicas[0], c.replicas[1]
}

func tailOf(t *testing.T, s *Store) *Tail {
	t.Helper()
	tail, err := s.Tail(t.Context(), nil)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(tail.Close)
	return tail
}

func TestTailFollows(t *testing.T) {
	a, _ := pair(t, nil)
	put(t, a.s, "/registry/pods/before", "1")
	tail := tailOf(t, a.s)
	f, err := tail.Next(t.Context())
	if err != nil || len(f.Records) != 1 || f.PartialSnapshot || f.Revision != a.s.Revision() {
		t.Fatalf("first frame %+v, %v", f, err)
	}
	got := make(chan Frame)
	go func() {
		for {
			f, err := tail.Next(t.Context())
			if err != nil {
				close(got)
				return
			}
			got <- f
		}
	}()
	for i := range 20 {
		put(t, a.s, "/registry/ranges/local", "stays")
		rev := put(t, a.s, "/registry/pods/live", fmt.Sprint(i))
		f := <-got
		if len(f.Records) != 1 || string(f.Records[0].Value) != fmt.Sprint(i) || f.Revision != rev || !f.Vector.Covers(f.Records[0].Dot) {
			t.Fatalf("frame %d is %+v", i, f)
		}
	}
	a.stop()
	if _, ok := <-got; ok {
		t.Error("got a frame from a closed store")
	}
	if _, err := tail.Next(t.Context()); !errors.Is(err, ErrClosed) {
		t.Errorf("tail of a closed store: %v", err)
	}
}

// TestTailResumes: a returning peer gets the changes it missed, in order if the retained history
// has them, and otherwise as a snapshot.
func TestTailResumes(t *testing.T) {
	for name, retained := range map[string]int{"history": 10_000, "snapshot": 50} {
		t.Run(name, func(t *testing.T) {
			a, b := pair(t, func(c *Config) { c.HistoryEntries = retained })
			put(t, a.s, "/registry/pods/first", "1")
			for b.pull(a) {
				b.drain()
			}
			b.hangUp(a)
			for i := range 500 {
				put(t, a.s, fmt.Sprint("/registry/pods/", i%40), fmt.Sprint(i))
				a.drain()
			}
			del(t, a.s, "/registry/pods/first")
			frames, records := 0, 0
			for {
				f, _, err := b.tail(a).poll()
				if err != nil {
					t.Fatal(err)
				}
				if f.Vector == nil && !f.PartialSnapshot {
					break
				}
				frames, records = frames+1, records+len(f.Records)
				if err := b.s.Apply(t.Context(), onWire(t, f.Records), f.Vector); err != nil {
					t.Fatal(err)
				}
			}
			want := map[string]int{"history": 501, "snapshot": 41}[name]
			if records != want {
				t.Errorf("%d records, want %d", records, want)
			}
			a.check()
			if get(t, b.s, "/registry/pods/first", 0) != "<none>" {
				t.Error("the delete was not replicated")
			}
		})
	}
}

func TestMergeSkipsPastStates(t *testing.T) {
	c := newCluster(t, 1, 3, nil)
	sender, peer, third := c.replicas[0], c.replicas[1], c.replicas[2]
	put(t, third.s, "/registry/pods/shared", "by another")
	for sender.pull(third) {
		sender.drain()
	}
	for _, state := range []string{"pending", "bound", "ready"} {
		put(t, sender.s, "/registry/pods/substitute", state)
		put(t, sender.s, "/registry/pods/shared", "also "+state)
	}
	del(t, sender.s, "/registry/pods/substitute")
	put(t, sender.s, "/registry/pods/substitute", "new")
	tail, err := sender.s.TailToMerge(t.Context(), peer.s.Vector())
	if err != nil {
		t.Fatal(err)
	}
	defer tail.Close()
	f, err := tail.Next(t.Context())
	if err == nil {
		err = peer.s.Apply(t.Context(), onWire(t, f.Records), f.Vector)
	}
	if err != nil || !peer.s.Vector().Includes(sender.s.Vector()) {
		t.Fatalf("incomplete after %+v: %v", f, err)
	}
	var got []string
	for _, r := range f.Records {
		got = append(got, string(r.Value))
	}
	if want := []string{"by another", "ready", "also ready", "", "new"}; !slices.Equal(got, want) {
		t.Errorf("merged %q, want %q", got, want)
	}
}

// TestFramesAreBounded: a large replica is sent in several frames, and a tail can resume
// after any frame of the history.
func TestFramesAreBounded(t *testing.T) {
	for _, retained := range []int{10_000, 50} {
		t.Run(fmt.Sprint("retained=", retained), func(t *testing.T) {
			a, b := pair(t, func(c *Config) { c.HistoryEntries = retained })
			value := strings.Repeat("x", 100_000)
			for i := range 100 {
				put(t, a.s, fmt.Sprintf("/registry/pods/%03d", i), value)
			}
			a.watch.Close()
			a.follow()
			frames := 0
			for b.pull(a) {
				frames++
				if f, _, err := b.tail(a).poll(); err == nil {
					size := 0
					for _, r := range f.Records {
						size += len(r.Value)
					}
					if size > FrameBytes+len(value) {
						t.Fatalf("frame of %d bytes", size)
					}
				}
				b.hangUp(a) // frames that were not applied are sent again
				if retained == 50 {
					break // a snapshot starts again
				}
			}
			if frames < 5 && retained > 100 {
				t.Errorf("%d frames", frames)
			}
			for b.pull(a) {
				b.drain()
			}
			a.settle()
			a.check()
		})
	}
}

// TestDelay: a change waits for the peer to get it from another member, but no longer than the
// delay, and not if a later change depends on it.
func TestDelay(t *testing.T) {
	c := newCluster(t, 1, 3, nil)
	a, b, peer := c.replicas[0], c.replicas[1], c.replicas[2]
	put(t, a.s, "/registry/pods/a", "1")
	b.pull(a)
	tail := tailOf(t, b.s)
	own, _ := a.s.origins()
	tail.Delay = func(o crdt.Origin) time.Duration {
		if o == own {
			return time.Hour
		}
		return 0
	}
	f, delay, err := tail.poll()
	if err != nil || len(f.Records) != 0 || f.Vector != nil || delay <= 0 {
		t.Fatalf("want the frame to be delayed, got %+v, %v, %v", f, delay, err)
	}
	peer.pull(a)
	tail.Acked(peer.s.Vector())
	if f, delay, err = tail.poll(); err != nil || len(f.Records) != 0 || delay != 0 {
		t.Fatalf("want no frame for changes that the peer has, got %+v, %v, %v", f, delay, err)
	}
	put(t, a.s, "/registry/pods/a", "2")
	b.pull(a)
	if f, _, err = tail.poll(); err != nil || len(f.Records) != 0 {
		t.Fatalf("want the frame to be delayed, got %+v, %v", f, err)
	}
	put(t, b.s, "/registry/pods/b", "1")
	if f, _, err = tail.poll(); err != nil || len(f.Records) != 2 {
		t.Fatalf("%d records, %v; want both", len(f.Records), err)
	}
}

func TestTailEndsWithContext(t *testing.T) {
	a, _ := pair(t, nil)
	tail := tailOf(t, a.s)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := tail.Next(ctx); !errors.Is(err, context.Canceled) {
		t.Errorf("next: %v", err)
	}
	if _, err := a.s.Tail(ctx, nil); !errors.Is(err, context.Canceled) {
		t.Errorf("tail: %v", err)
	}
}

// TestTailReachesTheEnd: a full frame's revision includes the following entries that the peer does
// not need. Writers of the same batch wait for that revision to be acknowledged, and no other frame
// would follow.
func TestTailReachesTheEnd(t *testing.T) {
	a, _ := pair(t, nil)
	tail := tailOf(t, a.s)
	res, err := a.s.Txn(t.Context(), Txn{Then: []Op{
		{Kind: OpPut, Key: []byte("/registry/x"), Value: make([]byte, FrameBytes)},
		{Kind: OpPut, Key: []byte("/registry/leases/kube-node-lease/n"), Value: []byte("x")},
	}})
	if err != nil {
		t.Fatal(err)
	}
	last := int64(0)
	for {
		f, _, err := tail.poll()
		if err != nil {
			t.Fatal(err)
		}
		if f.Vector == nil {
			break
		}
		last = f.Revision
	}
	if last != res.Revision {
		t.Errorf("the last frame ends at revision %d, the history at %d", last, res.Revision)
	}
}
