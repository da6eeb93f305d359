package store

import (
	"bytes"
	"errors"
	"reflect"
	"strconv"
	"time"
)

func (h *history) txn() Txn {
	var t Txn
	for range h.rng.IntN(3) {
		c := Compare{Key: h.key(), Target: Target(h.rng.IntN(5)), Relation: Relation(h.rng.IntN(4))}
		if h.rng.IntN(4) == 0 {
			c.Key, c.End = h.span()
		}
		c.Value = []byte(strconv.Itoa(h.rng.IntN(5)))
		if c.Int = int64(h.rng.IntN(4)); c.Target == TargetMod || c.Target == TargetCreate {
			c.Int = h.revision()
			if kvs := h.m.at(c.Key, c.End, newest); len(kvs) > 0 && h.rng.IntN(2) == 0 {
				c.Int, c.Target, c.Relation = kvs[0].ModRevision, TargetMod, Equal
			}
		}
		t.If = append(t.If, c)
	}
	t.Then, t.Else = h.ops(), h.ops()
	return t
}

func (h *history) ops() []Op {
	var ops []Op
	for range h.rng.IntN(4) {
		op := Op{Kind: []OpKind{OpRange, OpPut, OpPut, OpPut, OpDelete}[h.rng.IntN(5)], PrevKV: h.rng.IntN(2) == 0}
		switch op.Kind {
		case OpRange:
			op.Range.Key, op.Range.End = h.span()
		case OpPut:
			op.Key, op.Value = h.key(), []byte(strconv.Itoa(h.rng.IntN(5)))
			op.IgnoreValue, op.IgnoreLease = h.rng.IntN(6) == 0, h.rng.IntN(6) == 0
			if len(h.lease) > 0 && h.rng.IntN(3) == 0 {
				op.Lease = h.lease[h.rng.IntN(len(h.lease))]
			}
		case OpDelete:
			op.Key = h.key()
			if h.rng.IntN(4) == 0 {
				op.Key, op.End = h.span()
			}
		}
		ops = append(ops, op)
	}
	return ops
}

// refusal returns the error that a branch must fail with, or nil.
func (h *history) refusal(ops []Op) error {
	for i, a := range ops {
		for j, b := range ops {
			if a.Kind == OpPut && (b.Kind == OpPut && i != j && bytes.Equal(a.Key, b.Key) ||
				b.Kind == OpDelete && inModelRange(a.Key, b.Key, b.End)) {
				return ErrDuplicateKey
			}
		}
	}
	return nil
}

func (h *history) missing(ops []Op) bool {
	for _, op := range ops {
		if op.Kind == OpPut && (op.IgnoreLease || op.IgnoreValue) && len(h.m.at(op.Key, nil, newest)) == 0 {
			return true
		}
	}
	return false
}

func (h *history) runTxn() {
	h.t.Helper()
	txn := h.txn()
	res, err := h.s.Txn(h.t.Context(), txn)
	if h.refusal(txn.Then) != nil || h.refusal(txn.Else) != nil {
		if !errors.Is(err, ErrDuplicateKey) {
			h.t.Fatalf("duplicate keys: got %v", err)
		}
		return
	}
	holds := true
	for _, c := range txn.If {
		holds = holds && h.m.compare(c)
	}
	ops := txn.Else
	if holds {
		ops = txn.Then
	}
	if h.missing(ops) {
		if !errors.Is(err, ErrKeyNotFound) {
			h.t.Fatalf("IgnoreValue or IgnoreLease on a missing key: got %v, want ErrKeyNotFound", err)
		}
		return
	}
	if err != nil {
		h.t.Fatalf("txn %+v: %v", txn, err)
	}
	if res.Succeeded != holds {
		h.t.Fatalf("txn %+v: conditions succeeded: %v, want %v", txn, res.Succeeded, holds)
	}
	first := len(h.m.changes)
	want := make([]OpResult, len(ops))
	for i, op := range ops {
		want[i] = h.applyModel(op)
	}
	h.learn(first, res.Revision)
	for i := range want {
		h.checkResult(ops[i], res.Results[i], want[i], first)
	}
}

func (h *history) applyModel(op Op) OpResult {
	res := OpResult{Kind: op.Kind}
	switch op.Kind {
	case OpRange:
		res.Range.KVs = h.m.at(op.Range.Key, op.Range.End, newest)
	case OpPut:
		old := h.m.at(op.Key, nil, newest)
		if op.PrevKV {
			res.Prev = old
		}
		if op.IgnoreValue {
			op.Value = old[0].Value
		}
		if op.IgnoreLease {
			op.Lease = old[0].Lease
		}
		h.m.put(op.Key, op.Value, op.Lease)
	case OpDelete:
		for _, kv := range h.m.at(op.Key, op.End, newest) {
			res.Deleted++
			if op.PrevKV {
				res.Prev = append(res.Prev, kv)
			}
			h.m.delete(kv.Key)
		}
	}
	return res
}

// checkResult compares the outcome of an operation, except for revisions that the
// model did not know yet.
func (h *history) checkResult(op Op, got, want OpResult, first int) {
	h.t.Helper()
	blank := func(kvs []KeyValue) []KeyValue {
		out := []KeyValue{}
		for _, kv := range kvs {
			if first < len(h.m.changes) && kv.ModRevision >= h.m.changes[first].kv.ModRevision {
				kv.ModRevision = 0
			}
			if first < len(h.m.changes) && kv.CreateRevision >= h.m.changes[first].kv.ModRevision {
				kv.CreateRevision = 0
			}
			out = append(out, kv)
		}
		return out
	}
	if got.Kind != want.Kind || got.Deleted != want.Deleted || !reflect.DeepEqual(blank(got.Prev), blank(want.Prev)) ||
		!reflect.DeepEqual(blank(got.Range.KVs), blank(want.Range.KVs)) {
		h.t.Fatalf("operation %+v\n got %+v\nwant %+v", op, got, want)
	}
}

// learn reads from a watch the revisions of the changes from index first on, and checks the events.
func (h *history) learn(first int, rev int64) {
	h.t.Helper()
	for i := first; i < len(h.m.changes); {
		select {
		case b, ok := <-h.all.Events():
			if !ok {
				h.t.Fatalf("watcher ended: %v", h.all.Err())
			}
			for _, e := range b.Events {
				h.m.number(i, e.KV.ModRevision)
				h.checkEvent(e, h.m.changes[i])
				i++
			}
		case <-time.After(30 * time.Second):
			h.t.Fatalf("no event for change %d", i)
		}
	}
	if n := len(h.m.changes); n > first && h.m.changes[n-1].kv.ModRevision != rev {
		h.t.Fatalf("last change is at %d, transaction at %d", h.m.changes[n-1].kv.ModRevision, rev)
	}
}

func (h *history) checkEvent(e Event, c modelChange) {
	h.t.Helper()
	if (e.Type == EventDelete) != c.deleted || !reflect.DeepEqual(e.KV, c.kv) {
		h.t.Fatalf("event %+v, want %+v", e, c)
	}
	// The previous value may have been compacted together with the start revision.
	if !reflect.DeepEqual(e.Prev, c.prev) && (e.Prev != nil || c.prev.ModRevision >= h.m.floor) {
		h.t.Fatalf("event %+v has previous %+v, want %+v", e, e.Prev, c.prev)
	}
}
