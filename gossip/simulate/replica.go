package simulate

import (
	"bytes"
	"context"
	"fmt"
	"hash/fnv"
	"strings"
	"sync"
	"time"

	"github.com/mootkube/moot/gossip/crdt"
	"github.com/mootkube/moot/gossip/exchange"
	"github.com/mootkube/moot/gossip/store"
	"github.com/mootkube/moot/gossip/wake"
)

// frameBytes is the approximate size of a frame from a [Replica].
const frameBytes = 256 << 10

// Replica is an in-memory gossip.Replica. It keeps the complete log and has none of the store's
// other features. It uses the real merge.
type Replica struct {
	// DelayReply is called after a local write, as store.Config.DelayReply is.
	DelayReply func(rev int64, release func())

	origin crdt.Origin

	mu      sync.Mutex
	keys    map[string]*crdt.Record
	log     []*crdt.Record
	digest  uint64      // sum of digestOf over all keys
	vector  crdt.Vector // replaced, never changed in place
	stable  crdt.Vector
	clock   crdt.Clock
	seq     uint64
	changed chan struct{} // closed and replaced when something changes
}

// NewReplica returns an empty replica with the given origin.
func NewReplica(origin crdt.Origin) *Replica {
	return &Replica{origin: origin, keys: make(map[string]*crdt.Record), vector: crdt.Vector{}, changed: make(chan struct{})}
}

// Origin implements gossip.Replica, as the methods below do.
func (r *Replica) Origin() crdt.Origin { return r.origin }

// Revision returns the number of changes.
func (r *Replica) Revision() int64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	return int64(len(r.log))
}

// Vector returns the version vector of the applied changes.
func (r *Replica) Vector() crdt.Vector {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.vector
}

// Put writes a key and waits until the write is acknowledged.
func (r *Replica) Put(ctx context.Context, key string, value []byte) error {
	return r.write(ctx, key, value, false)
}

// Delete deletes a key.
func (r *Replica) Delete(ctx context.Context, key string) error {
	return r.write(ctx, key, nil, true)
}

func (r *Replica) write(ctx context.Context, key string, value []byte, del bool) error {
	r.mu.Lock()
	current := r.keys[key]
	if del && (current == nil || current.Deleted) {
		r.mu.Unlock()
		return nil
	}
	var timestamp crdt.Timestamp
	r.clock, timestamp = r.clock.Tick(time.Now())
	r.seq++
	dot := crdt.Dot{Origin: r.origin, Seq: r.seq}
	var rec *crdt.Record
	if del {
		rec = crdt.Delete(current, []byte(key), dot, timestamp)
	} else {
		rec = crdt.Put(current, []byte(key), value, dot, timestamp, crdt.Change{})
	}
	r.addLocked(rec)
	v := r.vector.Clone()
	v.Note(dot)
	r.vector = v
	rev := int64(len(r.log))
	r.mu.Unlock()
	if r.DelayReply == nil {
		return nil
	}
	done := make(chan struct{})
	r.DelayReply(rev, func() { close(done) })
	select {
	case <-done:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (r *Replica) addLocked(rec *crdt.Record) {
	r.digest += digestOf(rec) - digestOf(r.keys[string(rec.Key)])
	r.keys[string(rec.Key)] = rec
	r.log = append(r.log, rec)
	close(r.changed)
	r.changed = make(chan struct{})
}

// ApplyStale is the same as Apply, because this replica has no shared history.
func (r *Replica) ApplyStale(ctx context.Context, records []*crdt.Record, upTo crdt.Vector, _ crdt.Origin) error {
	return r.Apply(ctx, records, upTo)
}

// Apply merges a peer's changes.
func (r *Replica) Apply(_ context.Context, records []*crdt.Record, upTo crdt.Vector) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, incoming := range records {
		merged, outcome, _, err := crdt.Merge(r.keys[string(incoming.Key)], incoming)
		if err != nil {
			return fmt.Errorf("apply change: %w", err)
		}
		r.clock.High = max(r.clock.High, incoming.Timestamp)
		if outcome != crdt.Kept {
			own := *merged // copy, so that the message buffer is not retained
			own.Key, own.Value, own.Meta = bytes.Clone(own.Key), bytes.Clone(own.Value), bytes.Clone(own.Meta)
			r.addLocked(&own)
		}
	}
	if !r.vector.Includes(upTo) {
		v := r.vector.Clone()
		v.Join(upTo)
		r.vector = v
		close(r.changed)
		r.changed = make(chan struct{})
	}
	return nil
}

// SetStable records the changes that all members have.
func (r *Replica) SetStable(v crdt.Vector) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.stable = v
}

// Stable returns the last argument of SetStable.
func (r *Replica) Stable() crdt.Vector {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.stable
}

// digestOf returns the hash of one key's state.
func digestOf(rec *crdt.Record) uint64 {
	if rec == nil {
		return 0
	}
	h := fnv.New64a()
	b, err := crdt.AppendState(nil, rec)
	if err != nil {
		b = append(b, err.Error()...)
	}
	_, _ = h.Write(b)
	return h.Sum64()
}

// Digest is equal for equal content.
func (r *Replica) Digest() string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return fmt.Sprintf("%016x", r.digest)
}

// SetAway does nothing, because this replica never drops tombstones.
func (r *Replica) SetAway(store.Away) {}

// Uncovered returns nil. It matters only for replicas that survive a restart.
func (r *Replica) Uncovered() crdt.Vector { return nil }

// KeepOrigin does nothing, because each start has a new origin.
func (r *Replica) KeepOrigin(context.Context) error { return nil }

// List returns the values below prefix.
func (r *Replica) List(_ context.Context, prefix string) (map[string][]byte, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	out := make(map[string][]byte)
	for k, rec := range r.keys {
		if name, ok := strings.CutPrefix(k, prefix); ok && !rec.Deleted {
			out[name] = rec.Value
		}
	}
	return out, nil
}

// Get returns the value of a key.
func (r *Replica) Get(key string) ([]byte, bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	rec, ok := r.keys[key]
	if !ok || rec.Deleted {
		return nil, false
	}
	return rec.Value, true
}

// Tail streams the log from its beginning and skips the changes that have includes.
func (r *Replica) Tail(_ context.Context, have crdt.Vector, _ bool, delay func(crdt.Origin) time.Duration) (exchange.Tail, error) {
	return &tail{replica: r, delay: delay, have: have.Clone(), heard: wake.New()}, nil
}

type tail struct {
	replica *Replica
	delay   func(crdt.Origin) time.Duration
	next    int
	pending time.Time // when the pending changes started to wait for their delay
	heard   wake.Signal

	mu   sync.Mutex
	have crdt.Vector
}

func (t *tail) Acked(v crdt.Vector) {
	t.mu.Lock()
	t.have.Join(v)
	t.mu.Unlock()
	t.heard.Fire()
}

func (t *tail) Close() {}

func (t *tail) Next(ctx context.Context) (store.Frame, error) {
	for {
		f, left, changed := t.peek()
		if left == 0 && t.markSent(f) {
			return f, nil
		}
		var after <-chan time.Time
		if left > 0 {
			after = time.After(left)
		}
		select {
		case <-changed:
		case <-after:
		case <-t.heard:
		case <-ctx.Done():
			return store.Frame{}, ctx.Err()
		}
	}
}

// markSent adds the frame to the peer's version vector. It returns false if the frame has nothing
// new for the peer.
func (t *tail) markSent(f store.Frame) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(f.Records) == 0 && t.have.Includes(f.Vector) {
		return false
	}
	t.have.Join(f.Vector)
	return true
}

// peek returns the next frame, or how long to wait for the peer to get its changes elsewhere.
func (t *tail) peek() (f store.Frame, left time.Duration, changed <-chan struct{}) {
	r := t.replica
	r.mu.Lock()
	defer r.mu.Unlock()
	t.mu.Lock()
	defer t.mu.Unlock()
	next, size := t.next, 0
	for next < len(r.log) && size < frameBytes {
		rec := r.log[next]
		next++
		if t.have.Covers(rec.Dot) && !rec.Joined() {
			continue
		}
		wait := t.delay(rec.Dot.Origin)
		if len(f.Records) == 0 || wait < left {
			left = wait
		}
		f.Records = append(f.Records, rec)
		size += len(rec.Key) + len(rec.Value)
	}
	if left > 0 {
		if t.pending.IsZero() {
			t.pending = time.Now()
		}
		if left -= time.Since(t.pending); left > 0 {
			return f, left, r.changed
		}
	}
	t.next, t.pending = next, time.Time{}
	if next == len(r.log) {
		f.Vector, f.Revision = r.vector, int64(len(r.log))
	} else {
		f.PartialSnapshot = true // the version vector is unknown in the middle of the log
	}
	return f, 0, r.changed
}
