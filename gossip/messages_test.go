package gossip

import (
	"bytes"
	"encoding/hex"
	"reflect"
	"testing"
	"time"

	"github.com/mootkube/moot/gossip/crdt"
	"github.com/mootkube/moot/gossip/wire"
)

// body returns the body of a message.
func body(m interface{ append(*wire.Writer) }) []byte {
	var w wire.Writer
	m.append(&w)
	return w.B
}

func TestMessagesRoundTrip(t *testing.T) {
	v := crdt.Vector{1: 5, 1 << 60: 1 << 40}
	same := func(got, want any, err error) {
		t.Helper()
		if err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("decoded %+v, %v; want %+v", got, err, want)
		}
	}
	h := hello{Mode: modeTail, Cluster: "c", Name: "n", Self: seniority{9, time.Hour}, Lead: seniority{1, 1<<63 - 1}}
	gotHello, err := decodeHello(body(&h))
	same(gotHello, h, err)
	w := welcome{Name: "n", Self: seniority{1, 4}, Lead: seniority{5, 6}, Origin: 2, Revision: -3, Vector: v, Stable: v}
	gotWelcome, err := decodeWelcome(body(&w))
	same(gotWelcome, w, err)
	f := fail{Code: failForgotten, Text: "why"}
	gotFail, err := decodeFail(body(&f))
	same(gotFail, f, err)
	b := beat{Probe: 1, Now: 2, Stable: v, Digest: "d", DigestAt: v, Tailed: true}
	gotBeat, err := decodeBeat(body(&b))
	same(gotBeat, b, err)
}

// FuzzMessages feeds arbitrary peer input to every decoder.
func FuzzMessages(f *testing.F) {
	v := crdt.Vector{1: 5}
	for k, b := range map[wire.Kind][]byte{
		msgHello: body(&hello{Name: "n"}), msgWelcome: body(&welcome{Vector: v}), msgFail: body(&fail{Text: "x"}),
		msgBeat: body(&beat{DigestAt: v}), msgProbe: body(probe(1)),
	} {
		f.Add(byte(k), b)
	}
	f.Fuzz(func(_ *testing.T, k byte, body []byte) {
		switch wire.Kind(k) {
		case msgHello:
			_, _ = decodeHello(body)
		case msgWelcome:
			_, _ = decodeWelcome(body)
		case msgFail:
			_, _ = decodeFail(body)
		case msgBeat:
			_, _ = decodeBeat(body)
		case msgProbe:
			_, _ = decodeProbe(body)
		}
	})
}

// TestMessagesOfFormat1 decodes messages written by commit 2219adc, which members of that version
// still send, and checks that this version encodes them identically.
func TestMessagesOfFormat1(t *testing.T) {
	v := crdt.Vector{1: 5, 1 << 60: 1 << 40}
	const vector = "18020000000000000001051000000000000000808080808020"
	for name, c := range map[string]struct {
		sent   string
		want   interface{ append(*wire.Writer) }
		decode func([]byte) (any, error)
	}{
		"hello": {
			"03010163016e0980c0e285e36801ffffffffffffffff7f",
			&hello{Mode: modeTail, Cluster: "c", Name: "n", Self: seniority{9, time.Hour}, Lead: seniority{1, 1<<63 - 1}},
			func(b []byte) (any, error) { m, err := decodeHello(b); return &m, err },
		},
		"welcome": {
			"016e010205" + vector + vector + "040506" + vector,
			&welcome{Name: "n", Self: seniority{1, 4}, Lead: seniority{5, 6}, Origin: 2, Revision: -3, Vector: v, Stable: v, Uncovered: v},
			func(b []byte) (any, error) { m, err := decodeWelcome(b); return &m, err },
		},
		"fail": {
			"01037768790000", &fail{Code: failForgotten, Text: "why"},
			func(b []byte) (any, error) { m, err := decodeFail(b); return &m, err },
		},
		"beat": {
			"0204" + vector + "0164" + vector + "01",
			&beat{Probe: 1, Now: 2, Stable: v, Digest: "d", DigestAt: v, Tailed: true},
			func(b []byte) (any, error) { m, err := decodeBeat(b); return &m, err },
		},
		"probe": {"f2c001", probe(12345), func(b []byte) (any, error) { m, err := decodeProbe(b); return probe(m), err }},
	} {
		sent, err := hex.DecodeString(c.sent)
		if err != nil {
			t.Fatal(err)
		}
		if got, err := c.decode(sent); err != nil || !reflect.DeepEqual(got, c.want) {
			t.Errorf("%s decodes to %+v, %v", name, got, err)
		}
		if got := body(c.want); !bytes.Equal(got, sent) {
			t.Errorf("%s encodes to %x", name, got)
		}
	}
}
