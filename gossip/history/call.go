package history

import (
	"context"
	"errors"
	"fmt"
	"math"

	"github.com/mootkube/moot/gossip/store"
	"github.com/mootkube/moot/gossip/term"
	"github.com/mootkube/moot/gossip/wire"
)

// callKind is the operation that a follower forwards to its leader.
type callKind byte

const (
	callTxn callKind = iota + 1
	callGrant
	callRevoke
	callKeepAlive
	callCompact
	callFresh // get the confirmed revision, for a linearizable read
)

// call is one forwarded request. A and B are its numeric arguments: a lease ID and its TTL, or a
// revision.
type call struct {
	Kind callKind
	// Term is the term in which the call was made. The call is refused in any other term: after a
	// link recovers, it could arrive long after its client was told that the outcome is unknown and
	// has written something else.
	Term term.ID
	Hops uint64 // how often it has been forwarded
	Txn  store.Txn
	A, B int64
}

// result is the response to a call.
type result struct {
	Revision int64 // the follower must reach this revision before it answers its client
	Txn      store.TxnResult
	A, B     int64
	Err      error
}

func (c *call) append(b []byte) []byte {
	w := appendTo(b)
	w.Uint(uint64(c.Kind))
	w.term(c.Term)
	w.Uint(c.Hops)
	if c.Kind != callTxn {
		w.Int(c.A)
		w.Int(c.B)
		return w.B
	}
	w.Uint(uint64(len(c.Txn.If)))
	for i := range c.Txn.If {
		g := &c.Txn.If[i]
		w.Bytes(g.Key)
		w.Bytes(g.End)
		w.Uint(uint64(g.Target))
		w.Uint(uint64(g.Relation))
		w.Int(g.Int)
		w.Bytes(g.Value)
	}
	w.ops(c.Txn.Then)
	w.ops(c.Txn.Else)
	return w.B
}

func (w *writer) ops(ops []store.Op) {
	w.Uint(uint64(len(ops)))
	for i := range ops {
		op := &ops[i]
		w.Uint(uint64(op.Kind))
		if op.Kind == store.OpRange {
			w.Bytes(op.Range.Key)
			w.Bytes(op.Range.End)
			w.Int(op.Range.Revision)
			w.Int(op.Range.Limit)
			w.Bool(op.Range.KeysOnly)
			w.Bool(op.Range.CountOnly)
			continue
		}
		w.Bytes(op.Key)
		w.Bytes(op.End)
		w.Bytes(op.Value)
		w.Int(op.Lease)
		w.Bool(op.IgnoreValue)
		w.Bool(op.IgnoreLease)
		w.Bool(op.PrevKV)
	}
}

// kind reads the kind of a call or an operation.
func (r *reader) kind() byte { return byte(min(r.Uint(), math.MaxUint8)) }

// optional reads bytes and returns nil if they are empty. The store uses nil for an absent key.
func (r *reader) optional() []byte {
	if v := r.Bytes(); len(v) > 0 {
		return v
	}
	return nil
}

func decodeCall(b []byte) (*call, error) {
	r := readFrom(b)
	c := &call{Kind: callKind(r.kind()), Term: r.term(), Hops: r.Uint()}
	if c.Kind != callTxn {
		c.A, c.B = r.Int(), r.Int()
		return c, r.End()
	}
	for range r.Count() {
		c.Txn.If = append(c.Txn.If, store.Compare{
			Key: r.Bytes(), End: r.optional(), Target: store.Target(r.Count()), Relation: store.Relation(r.Count()),
			Int: r.Int(), Value: r.Bytes(),
		})
	}
	c.Txn.Then, c.Txn.Else = r.ops(), r.ops()
	return c, r.End()
}

func (r *reader) ops() (ops []store.Op) {
	for range r.Count() {
		op := store.Op{Kind: store.OpKind(r.kind())}
		if op.Kind == store.OpRange {
			op.Range = store.RangeRequest{
				Key: r.Bytes(), End: r.optional(), Revision: r.Int(), Limit: r.Int(), KeysOnly: r.Bool(), CountOnly: r.Bool(),
			}
		} else {
			op.Key, op.End, op.Value, op.Lease = r.Bytes(), r.optional(), r.Bytes(), r.Int()
			op.IgnoreValue, op.IgnoreLease, op.PrevKV = r.Bool(), r.Bool(), r.Bool()
		}
		ops = append(ops, op)
	}
	return ops
}

// sentinels lists the errors that callers test for. The index is the code on the wire, so add new
// errors at the end.
var sentinels = []error{
	nil, store.ErrCompacted, store.ErrFutureRevision, store.ErrLeaseNotFound, store.ErrLeaseExists, store.ErrKeyNotFound,
	store.ErrTooLarge, store.ErrNoSpace, store.ErrClock, store.ErrDuplicateKey, store.ErrUnknownOutcome, store.ErrNoLeader,
}

func (r *result) append(b []byte) []byte {
	w := appendTo(b)
	code := uint64(len(sentinels)) // any other error
	for i, sentinel := range sentinels {
		if r.Err == nil && sentinel == nil || sentinel != nil && errors.Is(r.Err, sentinel) {
			code = uint64(i)
			break
		}
	}
	w.Uint(code)
	if r.Err != nil {
		w.Text(r.Err.Error())
	}
	w.Int(r.Revision)
	w.Int(r.A)
	w.Int(r.B)
	w.Int(r.Txn.Revision)
	w.Bool(r.Txn.Succeeded)
	w.Uint(uint64(len(r.Txn.Results)))
	for i := range r.Txn.Results {
		op := &r.Txn.Results[i]
		w.Uint(uint64(op.Kind))
		w.Int(op.Deleted)
		w.keyValues(op.Prev)
		w.Int(op.Range.Revision)
		w.Int(op.Range.Count)
		w.Bool(op.Range.More)
		w.keyValues(op.Range.KVs)
	}
	return w.B
}

func (w *writer) keyValues(kvs []store.KeyValue) {
	w.Uint(uint64(len(kvs)))
	for i := range kvs {
		kv := &kvs[i]
		w.Bytes(kv.Key)
		w.Bytes(kv.Value)
		w.Int(kv.CreateRevision)
		w.Int(kv.ModRevision)
		w.Int(kv.Version)
		w.Int(kv.Lease)
	}
}

func (r *reader) keyValues() (kvs []store.KeyValue) {
	for range r.Count() {
		kvs = append(kvs, store.KeyValue{
			Key: r.Bytes(), Value: r.Bytes(), CreateRevision: r.Int(), ModRevision: r.Int(), Version: r.Int(), Lease: r.Int(),
		})
	}
	return kvs
}

func decodeResult(b []byte) (*result, error) {
	r := readFrom(b)
	m := &result{}
	if code := r.Uint(); code != 0 {
		text := r.Text()
		m.Err = errors.New(text)
		if code < uint64(len(sentinels)) {
			m.Err = sentinels[code]
			if text != m.Err.Error() {
				m.Err = &remoteError{text, sentinels[code]}
			}
		}
	}
	m.Revision, m.A, m.B = r.Int(), r.Int(), r.Int()
	m.Txn.Revision, m.Txn.Succeeded = r.Int(), r.Bool()
	for range r.Count() {
		op := store.OpResult{Kind: store.OpKind(r.kind()), Deleted: r.Int(), Prev: r.keyValues()}
		op.Range = store.RangeResult{Revision: r.Int(), Count: r.Int(), More: r.Bool(), KVs: r.keyValues()}
		m.Txn.Results = append(m.Txn.Results, op)
	}
	return m, r.End()
}

// remoteError is a sentinel error with the message text from the leader.
type remoteError struct {
	text string
	is   error
}

func (e *remoteError) Error() string { return e.text }
func (e *remoteError) Unwrap() error { return e.is }

// executeInTerm executes a call from another member if both are in the same term.
func (h *History) executeInTerm(ctx context.Context, c *call) *result {
	if at := h.route(); at.term != c.Term {
		return &result{Err: fmt.Errorf("%w: the call belongs to term %s, not %s", store.ErrNoLeader, c.Term, at.term)}
	}
	return h.execute(ctx, c)
}

// execute executes a call on the local replica. On a follower, it forwards the call.
func (h *History) execute(ctx context.Context, c *call) *result {
	r := &result{}
	if c.Hops > maxHops {
		r.Err = fmt.Errorf("%w: the call was forwarded %d times", store.ErrNoLeader, c.Hops)
		return r
	}
	here := h.cfg.Store.Local()
	switch c.Kind {
	case callTxn:
		r.Txn, r.Err = here.Txn(ctx, c.Txn)
		r.Revision = r.Txn.Revision
	case callGrant:
		var l store.Lease
		l, r.Err = here.Grant(ctx, c.A, c.B)
		r.A, r.B = l.ID, l.TTL
	case callRevoke:
		r.Err = here.Revoke(ctx, c.A)
		r.Revision = h.cfg.Store.Revision()
	case callKeepAlive:
		r.A, r.Err = here.KeepAlive(ctx, c.A)
	case callCompact:
		r.Err = here.Compact(ctx, c.A)
	case callFresh:
		r.Revision, r.Err = h.confirmed()
	default:
		r.Err = fmt.Errorf("%w: call %d", wire.ErrMalformed, c.Kind)
	}
	if errors.Is(r.Err, store.ErrFollower) {
		return h.relay(ctx, c)
	}
	return r
}

// relay forwards a call from another follower to this node's upstream.
func (h *History) relay(ctx context.Context, c *call) *result {
	at := h.route()
	if at.here || at.upstream == "" {
		return &result{Err: store.ErrNoLeader}
	}
	next := *c
	next.Hops++
	r, err := h.calls.call(ctx, at.upstream, &next)
	if err != nil {
		return &result{Err: err}
	}
	return r
}
