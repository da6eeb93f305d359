package store

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"strconv"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/mootkube/moot/gossip/crdt"
)

// replica is one store of a test cluster, with the state that its watcher saw and its tails
// of the other replicas.
type replica struct {
	*cluster
	id    int
	cfg   Config
	fs    *vfs.MemFS
	s     *Store
	stop  func()
	watch *Watcher
	seen  map[string]KeyValue // by the watcher
	tails []*Tail             // by ID of the replica that is tailed
}

// origins returns the store's origins for durable and for memory-only changes.
func (s *Store) origins() (durable, memory crdt.Origin) {
	c := &s.view.Load().included
	return c.own.Origin, c.memory.Origin
}

func (r *replica) open() {
	r.t.Helper()
	r.cfg.FS = r.fs
	r.s, r.stop = start(r.t, r.cfg)
	own, memory := r.s.origins()
	r.names[own], r.names[memory] = fmt.Sprint("d", r.id), fmt.Sprint("m", r.id, "-", len(r.names))
	r.seen = map[string]KeyValue{}
	r.follow()
}

// follow lists all keys and watches them from the current revision.
func (r *replica) follow() {
	r.t.Helper()
	res, err := r.s.Range(r.t.Context(), RangeRequest{Key: []byte{0}, End: []byte{0}})
	if err != nil {
		r.t.Fatal(err)
	}
	r.seen = map[string]KeyValue{}
	for _, kv := range res.KVs {
		r.seen[string(kv.Key)] = kv
	}
	if r.watch, err = r.s.Watch(r.t.Context(), WatchRequest{Key: []byte{0}, End: []byte{0}, StartRevision: res.Revision + 1}); err != nil {
		r.t.Fatal(err)
	}
}

// drain reads the watcher's pending events and checks that each key's events are consistent.
func (r *replica) drain() {
	r.t.Helper()
	r.watch.Progress()
	for {
		b, ok := <-r.watch.Events()
		if !ok && errors.Is(r.watch.Err(), ErrCompacted) {
			r.follow() // the watcher was behind when the forgotten-deletes marker raised the compaction floor
			return
		}
		if !ok {
			r.t.Fatalf("replica %d: watcher ended: %v", r.id, r.watch.Err())
		}
		for _, e := range b.Events {
			r.see(e)
		}
		if len(b.Events) == 0 && b.Revision >= r.s.Revision() {
			return
		}
	}
}

func (r *replica) see(e Event) {
	r.t.Helper()
	key := string(e.KV.Key)
	was, there := r.seen[key]
	switch {
	case e.Type == EventDelete && !there:
		r.t.Fatalf("replica %d: delete event for %s, which does not exist", r.id, key)
	case e.Type == EventDelete:
		delete(r.seen, key)
		return
	case !there && (e.KV.Version != 1 || e.KV.CreateRevision != e.KV.ModRevision):
		r.t.Fatalf("replica %d: the first event for %s is not a create: %+v", r.id, key, e.KV)
	case there && (e.KV.Version != was.Version+1 || e.KV.CreateRevision != was.CreateRevision || e.KV.ModRevision <= was.ModRevision):
		r.t.Fatalf("replica %d: %s changed inconsistently from %+v to %+v", r.id, key, was, e.KV)
	case there && uidOf(was.Value) != uidOf(e.KV.Value):
		r.t.Fatalf("replica %d: %s changed its UID from %s to %s", r.id, key, was.Value, e.KV.Value)
	case e.Prev != nil && (!there || !bytes.Equal(e.Prev.Value, was.Value)): // nil once compacted
		r.t.Fatalf("replica %d: %s has previous %+v, want %+v", r.id, key, e.Prev, was)
	}
	r.seen[key] = e.KV
}

func uidOf(value []byte) string {
	var object struct{ Metadata struct{ UID string } }
	if json.Unmarshal(value, &object) != nil {
		return ""
	}
	return object.Metadata.UID
}

// tail returns the tail of from that r reads.
func (r *replica) tail(from *replica) *Tail {
	r.t.Helper()
	if t := r.tails[from.id]; t != nil {
		return t
	}
	r.say("%d tails %d with %s", r.id, from.id, r.vector(r.s.Vector()))
	t, err := from.s.Tail(r.t.Context(), r.s.Vector())
	if err != nil {
		r.t.Fatalf("tail of %d for %d: %v", from.id, r.id, err)
	}
	r.tails[from.id] = t
	return t
}

func (r *replica) hangUp(from *replica) {
	if t := r.tails[from.id]; t != nil {
		t.Close()
		r.tails[from.id] = nil
	}
}

// pull applies one frame of another replica; it reports whether there was one.
func (r *replica) pull(from *replica) bool {
	r.t.Helper()
	f, _, err := r.tail(from).poll()
	if err != nil {
		r.t.Fatalf("frame from %d for %d: %v", from.id, r.id, err)
	}
	if f.Vector == nil && !f.PartialSnapshot {
		return false
	}
	r.say("%d gets of %d: %s, vector %s, cut %v", r.id, from.id, r.records(f.Records), r.vector(f.Vector), f.PartialSnapshot)
	if err := r.s.Apply(r.t.Context(), onWire(r.t, f.Records), f.Vector); err != nil {
		r.t.Fatalf("apply of %d's frame at %d: %v", from.id, r.id, err)
	}
	if f.Vector != nil && !r.s.Vector().Includes(f.Vector) {
		r.t.Fatalf("replica %d has version vector %v after a frame up to %v", r.id, r.s.Vector(), f.Vector)
	}
	return true
}

// onWire encodes and decodes the records, as sending them to another process does.
func onWire(t *testing.T, records []*crdt.Record) []*crdt.Record {
	t.Helper()
	var out []*crdt.Record
	for _, r := range records {
		got, err := crdt.DecodeRecord(crdt.AppendRecord(nil, r))
		if err != nil {
			t.Fatalf("record %q: %v", r.Key, err)
		}
		out = append(out, got)
	}
	return out
}

func (r *replica) key() string { return r.keys[r.rng.IntN(len(r.keys))] }

// write makes a random write that depends on the current value, as an API server does.
func (r *replica) write() {
	r.t.Helper()
	key := r.key()
	now, err := r.s.Range(r.t.Context(), RangeRequest{Key: []byte(key)})
	if err != nil {
		r.t.Fatal(err)
	}
	op := Op{Kind: OpPut, Key: []byte(key)}
	var rev int64
	uid := ""
	if len(now.KVs) > 0 {
		rev, uid = now.KVs[0].ModRevision, uidOf(now.KVs[0].Value)
		if r.rng.IntN(5) == 0 {
			op.Kind = OpDelete
		}
	}
	if op.Kind == OpPut {
		op.Value = r.value(key, now.KVs, uid)
	}
	res, err := r.s.Txn(r.t.Context(), Txn{
		If:   []Compare{{Key: []byte(key), Target: TargetMod, Relation: Equal, Int: rev}},
		Then: []Op{op},
	})
	if err != nil || !res.Succeeded {
		r.t.Fatalf("write of %s at %d: %+v, %v", key, r.id, res, err)
	}
	it, ok := r.s.view.Load().items.Get(&item{key: []byte(key)})
	if !ok {
		r.t.Fatalf("%s is gone after a write", key)
	}
	r.say("%d writes %s: %s deleted=%v", r.id, key, r.dot(it.newest().dot), op.Kind == OpDelete)
	if classOf([]byte(key)).counted() {
		r.acked = append(r.acked, ackedWrite{key: key, dot: it.newest().dot})
	}
}

// value returns a new value for a key, for the same object if one exists. For a Lease it is often
// only a renewal.
func (r *replica) value(key string, now []KeyValue, uid string) []byte {
	if len(now) > 0 && uid == "" || len(now) == 0 && r.rng.IntN(3) == 0 {
		return strconv.AppendInt(nil, r.rng.Int64N(1000), 10)
	}
	kind, part := "ConfigMap", "data"
	if classOf([]byte(key)).persistsHolder {
		kind, part = "Lease", "spec"
	}
	object := map[string]any{}
	if len(now) > 0 {
		if err := json.Unmarshal(now[0].Value, &object); err != nil {
			r.t.Fatal(err)
		}
	} else {
		r.uids++
		object["apiVersion"], object["kind"] = "v1", kind
		object["metadata"] = map[string]any{"uid": fmt.Sprint("uid-", r.uids)}
		object[part] = map[string]any{}
	}
	data, ok := object[part].(map[string]any)
	if !ok {
		data = map[string]any{}
		object[part] = data
	}
	field := string(rune('a' + r.rng.IntN(4)))
	if kind == "Lease" && r.rng.IntN(2) == 0 {
		field = "renewTime"
	}
	if _, ok := data[field]; ok && r.rng.IntN(4) == 0 {
		delete(data, field)
	} else {
		data[field] = fmt.Sprint(r.rng.IntN(1000))
	}
	b, err := json.Marshal(object)
	if err != nil {
		r.t.Fatal(err)
	}
	return b
}

// restart stops the store, or simulates a power loss that keeps a random part of the unsynced data.
func (r *replica) restart() {
	r.t.Helper()
	for _, other := range r.replicas {
		r.hangUp(other)
		other.hangUp(r)
	}
	r.say("%d restarts with %s", r.id, r.vector(r.s.Vector()))
	r.drain()
	before, locks := durableOrigins(r.s.Vector()), r.locks()
	crashed := r.fs.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: r.rng.IntN(101), RNG: r.rng})
	r.stop()
	if r.rng.IntN(2) == 0 {
		r.fs = crashed
	}
	r.open()
	if now := r.s.Vector(); !now.Includes(before) || !before.Includes(now) {
		r.t.Fatalf("replica %d has version vector %v after a restart, had %v", r.id, now, before)
	}
	if now := r.locks(); !reflect.DeepEqual(now, locks) {
		r.t.Fatalf("replica %d has the leases %v after a restart, had %v", r.id, now, locks)
	}
}

// locks returns the Leases without their renewal times.
func (r *replica) locks() map[string]*leaseObject {
	r.t.Helper()
	res, err := r.s.Range(r.t.Context(), RangeRequest{Key: []byte("/registry/leases/"), End: []byte("/registry/leases0")})
	if err != nil {
		r.t.Fatal(err)
	}
	locks := map[string]*leaseObject{}
	for _, kv := range res.KVs {
		if l := leaseWithoutRenewal(kv.Value); l != nil {
			locks[string(kv.Key)] = l
		}
	}
	return locks
}

func (r *replica) compact() {
	r.t.Helper()
	r.say("%d compacts", r.id)
	r.drain()
	if err := r.s.Compact(r.t.Context(), r.s.Revision()); err != nil && !errors.Is(err, ErrCompacted) {
		r.t.Fatal(err)
	}
}

// begin restarts a replica on an empty disk, once another replica has all its changes.
func (r *replica) begin(from *replica) {
	r.t.Helper()
	r.say("%d begins anew with what %d has", r.id, from.id)
	for from.pull(r) {
	}
	for _, other := range r.replicas {
		r.hangUp(other)
		other.hangUp(r)
	}
	r.stop()
	r.fs = vfs.NewCrashableMem()
	r.open()
	for r.pull(from) {
	}
}

// state returns the content that must be equal on all replicas, by key.
func (r *replica) state() map[string]string {
	r.t.Helper()
	all := map[string]string{}
	r.s.view.Load().items.Ascend(func(it *item) bool {
		if !classOf(it.key).replicated || r.forgot && it.newest().deleted {
			return true
		}
		rec, err := r.s.record(it.newest())
		if err != nil {
			r.t.Fatal(err)
		}
		b, err := crdt.AppendState(nil, rec)
		if err != nil {
			r.t.Fatal(err)
		}
		all[string(it.key)] = string(b)
		return true
	})
	return all
}

func (r *replica) describe(key string) string {
	it, ok := r.s.view.Load().items.Get(&item{key: []byte(key)})
	if !ok {
		return "unknown"
	}
	rec, err := r.s.record(it.newest())
	if err != nil {
		return err.Error()
	}
	return fmt.Sprintf("%s %q %x", r.records([]*crdt.Record{rec}), rec.Value, rec.Meta)
}

func countTombstones(s *Store) int {
	return countTombstonesOf(s, durable) + countTombstonesOf(s, memory) + countTombstonesOf(s, lock) + countTombstonesOf(s, event)
}

// countTombstonesOf counts the tombstones of a class.
func countTombstonesOf(s *Store, cls class) int {
	n := 0
	s.view.Load().items.Ascend(func(it *item) bool {
		if it.newest().deleted && classOf(it.key) == cls {
			n++
		}
		return true
	})
	return n
}
