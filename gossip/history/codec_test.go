package history

import (
	"bufio"
	"bytes"
	"errors"
	"reflect"
	"testing"

	"github.com/mootkube/moot/gossip/crdt"
	"github.com/mootkube/moot/gossip/store"
	"github.com/mootkube/moot/gossip/term"
	"github.com/mootkube/moot/gossip/wire"
)

func somePosition() store.Position {
	return store.Position{
		Terms:    term.Line{{ID: term.ID{Number: 3, Leader: 2}, First: 9 << 16, Previous: 1 << 16}},
		Revision: 10 << 16, Memory: true, Vector: crdt.Vector{7: 9}, LastForgotten: 1 << 16,
	}
}

func someCall() *call {
	return &call{Kind: callTxn, Term: term.ID{Number: 3, Leader: 2}, Hops: 1, Txn: store.Txn{
		If: []store.Compare{{Key: []byte("k"), Target: store.TargetMod, Relation: store.NotEqual, Int: -4, Value: []byte("v")}},
		Then: []store.Op{
			{Kind: store.OpPut, Key: []byte("k"), Value: []byte("v"), Lease: 5, PrevKV: true},
			{Kind: store.OpDelete, Key: []byte("a"), End: []byte("b"), Value: []byte{}},
		},
		Else: []store.Op{{Kind: store.OpRange, Range: store.RangeRequest{Key: []byte("k"), End: []byte{0}, Revision: 3, Limit: 2, KeysOnly: true}}},
	}}
}

func someResult() *result {
	kv := store.KeyValue{Key: []byte("k"), Value: []byte("v"), CreateRevision: 1, ModRevision: 2, Version: 3, Lease: 4}
	return &result{Revision: 8, A: 1, B: 2, Txn: store.TxnResult{Revision: 8, Succeeded: true, Results: []store.OpResult{
		{Kind: store.OpDelete, Deleted: 2, Prev: []store.KeyValue{kv}},
		{Kind: store.OpRange, Range: store.RangeResult{Revision: 8, Count: 3, More: true, KVs: []store.KeyValue{kv, kv}}},
	}}}
}

func someSegment() *store.Segment {
	r := &crdt.Record{Key: []byte("k"), Value: []byte("v"), Dot: crdt.Dot{Origin: 7, Seq: 9}, Timestamp: 5, Create: 1, Mod: 2, Version: 2}
	return &store.Segment{
		Records: []*crdt.Record{r}, Revision: 2, Vector: crdt.Vector{7: 9}, Floor: 1,
		Terms: somePosition().Terms, Forgotten: crdt.Vector{7: 1}, LastForgotten: 1,
	}
}

func TestMessagesRoundTrip(t *testing.T) {
	check := func(name string, want any, decode func() (any, error)) {
		t.Helper()
		got, err := decode()
		if err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%s decodes to %+v, %v; want %+v", name, got, err, want)
		}
	}
	s := &status{
		Name: "n1", Number: 3, StartTime: 5, Role: term.Leader, Solo: true, Term: term.ID{Number: 3, Leader: 2}, Leader: "n1", Direct: true,
		Promised: term.ID{Number: 4, Leader: 9}, Refused: true, At: somePosition(), Shown: 4, Fit: true,
	}
	check("a status", s, func() (any, error) { return decodeStatus(s.append(nil)) })
	p := promise{ID: term.ID{Number: 3, Leader: 2}, Name: "n1", StartTime: 5}
	check("a promise", p, func() (any, error) { return decodePromise(p.append(nil)) })
	c := copyRequest{At: somePosition(), Any: true, Promised: term.ID{Number: 3, Leader: 2}}
	check("a request", c, func() (any, error) { return decodeCopyRequest(c.append(nil)) })
	m := startMessage{Term: term.ID{Number: 3, Leader: 2}, Leader: "n1", Direct: true, Start: store.Start{Terms: somePosition().Terms, From: 4, Snapshot: true}}
	check("a start", m, func() (any, error) { return decodeStart(m.append(nil)) })
	check("a call", someCall(), func() (any, error) { return decodeCall(someCall().append(nil)) })
	check("a result", someResult(), func() (any, error) { return decodeResult(someResult().append(nil)) })
	seg := *someSegment()
	check("a segment", seg, func() (any, error) {
		r := readFrom(segmentMessage{&seg}.append(nil))
		got := r.segment()
		return got, r.End()
	})
}

func TestErrorsKeepTheirKind(t *testing.T) {
	for _, want := range sentinels[1:] {
		r, err := decodeResult((&result{Err: errors.Join(errors.New("more words"), want)}).append(nil))
		if err != nil || !errors.Is(r.Err, want) {
			t.Errorf("%v decodes to %v, %v", want, r, err)
		}
	}
}

// FuzzMessages checks that any input decodes to a message or an error.
func FuzzMessages(f *testing.F) {
	for k, m := range map[wire.Kind]encoder{
		msgAnswer: &status{At: somePosition()}, msgPromise: &promise{}, msgCopy: &copyRequest{At: somePosition()},
		msgStart: &startMessage{Start: store.Start{Terms: somePosition().Terms}}, msgSegment: segmentMessage{someSegment()},
		msgHeartbeat: &heartbeat{}, msgAck: &ack{}, msgRefuse: &refusal{Text: "no"}, msgCall: someCall(), msgResult: someResult(),
	} {
		f.Add(wire.End(m.append(wire.Begin(nil, k)), 0))
	}
	f.Fuzz(func(_ *testing.T, b []byte) {
		k, body, err := wire.Read(bufio.NewReader(bytes.NewReader(b)), wire.MaxMessage)
		if err != nil {
			return
		}
		switch k {
		case msgAnswer:
			_, _ = decodeStatus(body)
		case msgPromise:
			_, _ = decodePromise(body)
		case msgCopy:
			_, _ = decodeCopyRequest(body)
		case msgStart:
			_, _ = decodeStart(body)
		case msgSegment:
			r := readFrom(body)
			r.segment()
		case msgHeartbeat:
			_, _ = decodeHeartbeat(body)
		case msgAck:
			_, _ = decodeAck(body)
		case msgRefuse:
			_ = decodeRefusal(body)
		case msgCall:
			_, _ = decodeCall(body)
		case msgResult:
			_, _ = decodeResult(body)
		}
	})
}
