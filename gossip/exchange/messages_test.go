package exchange

import (
	"bufio"
	"bytes"
	"encoding/hex"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"testing"

	"github.com/mootkube/moot/gossip/crdt"
	"github.com/mootkube/moot/gossip/wire"
)

// body returns the body of a message.
func body(t testing.TB, message []byte) []byte {
	t.Helper()
	_, b, err := wire.Read(bufio.NewReader(bytes.NewReader(message)), wire.MaxMessage)
	if err != nil {
		t.Fatal(err)
	}
	return b
}

func TestMessagesRoundTrip(t *testing.T) {
	v := crdt.Vector{1: 5, 1 << 60: 1 << 40}
	same := func(got, want any, err error) {
		t.Helper()
		if err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("decoded %+v, %v; want %+v", got, err, want)
		}
	}
	k := ack{Batches: 7, Revision: 1 << 60, Vector: v}
	gotAck, err := decodeAck(body(t, wire.Message(msgAck, k.append)))
	same(gotAck, k, err)
	p := pull{Want: []int{1, 5}}
	gotPull, err := decodePull(body(t, wire.Message(msgPull, p.append)))
	same(gotPull, p, err)
	record := crdt.Put(nil, []byte("/k"), []byte(`{"a":1}`), crdt.Dot{Origin: 1, Seq: 2}, 3, crdt.Change{})
	big := crdt.Put(nil, []byte("/big"), bytes.Repeat([]byte("x"), largeBytes), crdt.Dot{Origin: 9, Seq: 1}, 3, crdt.Change{})
	r := records{Last: true, Revision: 12, Vector: v, Records: []*crdt.Record{record, big}}
	withheld := r.withhold(1)
	if len(withheld) != 1 || withheld[0] != big || len(r.Large) != 1 {
		t.Fatalf("withheld %v, announced %v", withheld, r.Large)
	}
	gotRecords, err := decodeRecords(msgAnnounce, body(t, r.append(nil)))
	same(gotRecords, &r, err)
	// Enough records that their headers are compressed.
	many, raw := records{Last: true}, 0
	for i := range 100 {
		one := crdt.Put(nil, fmt.Appendf(nil, "/k/%d", i), []byte(`{"a":1}`), crdt.Dot{Origin: 1, Seq: uint64(i + 1)}, 3, crdt.Change{})
		many.Records, raw = append(many.Records, one), raw+len(crdt.AppendRecord(nil, one))
	}
	message := many.append(nil)
	if len(message) > raw/2 {
		t.Errorf("%d bytes of records encode to a message of %d bytes", raw, len(message))
	}
	gotRecords, err = decodeRecords(msgRecords, body(t, message))
	same(gotRecords, &many, err)
	if _, err := unpack(pack(bytes.Repeat([]byte("x"), 1<<20)), 1<<10); !errors.Is(err, wire.ErrMalformed) {
		t.Errorf("unpacking beyond the declared size: got %v, want ErrMalformed", err)
	}
}

// FuzzMessages feeds arbitrary peer input to every decoder.
func FuzzMessages(f *testing.F) {
	v := crdt.Vector{1: 5}
	record := crdt.Put(nil, []byte("/k"), []byte(`{"a":1}`), crdt.Dot{Origin: 1, Seq: 2}, 3, crdt.Change{})
	for _, m := range [][]byte{
		(&records{Last: true, Vector: v, Records: []*crdt.Record{record}}).append(nil),
		(&records{Records: []*crdt.Record{nil}, Large: []large{{Index: 0, Dot: crdt.Dot{Origin: 1, Seq: 1}}}}).append(nil),
		(&records{Records: slices.Repeat([]*crdt.Record{record}, 40)}).append(nil),
		wire.Message(msgPull, (&pull{Want: []int{1}}).append), wire.Message(msgAck, (&ack{Vector: v}).append),
	} {
		f.Add(m[4], body(f, m))
	}
	f.Fuzz(func(t *testing.T, k byte, body []byte) {
		switch wire.Kind(k) {
		case msgRecords, msgAnnounce:
			r, err := decodeRecords(wire.Kind(k), body)
			if err != nil {
				return
			}
			holes := 0
			for _, one := range r.Records {
				if one == nil {
					holes++
				} else if one.Valid() != nil {
					t.Error("decoded an invalid record")
				}
			}
			if holes != len(r.Large) {
				t.Errorf("%d holes, %d announcements", holes, len(r.Large))
			}
		case msgPull:
			_, _ = decodePull(body)
		case msgAck:
			_, _ = decodeAck(body)
		}
	})
}

// TestMessagesOfFormat1 decodes messages written by commit 2219adc, which members of that version
// still send, and checks that this version encodes them identically.
func TestMessagesOfFormat1(t *testing.T) {
	v := crdt.Vector{1: 5, 1 << 60: 1 << 40}
	const vector = "18020000000000000001051000000000000000808080808020"
	record := crdt.Put(nil, []byte("/k"), []byte(`{"a":1}`), crdt.Dot{Origin: 1, Seq: 2}, 3, crdt.Change{})
	sent := &records{Last: true, Revision: 12, Vector: v, Records: []*crdt.Record{record}}
	announced := &records{Records: []*crdt.Record{record, nil}, Large: []large{{Index: 1, Dot: crdt.Dot{Origin: 9, Seq: 1}}}}
	a, p := &ack{Batches: 7, Revision: 1 << 60, Vector: v}, &pull{Want: []int{1, 5}}
	for name, c := range map[string]struct {
		sent    string
		want    any
		written []byte
		decode  func([]byte) (any, error)
	}{
		"ack": {
			"0000002308" + "07808080808080808020" + vector, a, wire.Message(msgAck, a.append),
			func(b []byte) (any, error) { m, err := decodeAck(b); return &m, err },
		},
		"pull": {
			"0000000306" + "020105", p, wire.Message(msgPull, p.append),
			func(b []byte) (any, error) { m, err := decodePull(b); return &m, err },
		},
		"records": {
			"0000003f04" + "0118" + vector + "011a1a180a022f6b2101000000000000002802310300000000000000077b2261223a317d", sent, sent.append(nil),
			func(b []byte) (any, error) { return decodeRecords(msgRecords, b) },
		},
		"announcement": {
			"0000002c05" + "000000021b1b180a022f6b210100000000000000280231030000000000000007007b2261223a317d01010901", announced, announced.append(nil),
			func(b []byte) (any, error) { return decodeRecords(msgAnnounce, b) },
		},
	} {
		message, err := hex.DecodeString(c.sent)
		if err != nil {
			t.Fatal(err)
		}
		if got, err := c.decode(body(t, message)); err != nil || !reflect.DeepEqual(got, c.want) {
			t.Errorf("%s decodes to %+v, %v", name, got, err)
		}
		if !bytes.Equal(c.written, message) {
			t.Errorf("%s encodes to %x", name, c.written)
		}
	}
}
