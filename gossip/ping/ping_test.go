package ping

import (
	"bytes"
	"errors"
	"net/netip"
	"reflect"
	"strings"
	"testing"
	"time"
)

func testKeys(names ...string) Keys {
	var gossipKeys [][]byte
	for _, name := range names {
		gossipKeys = append(gossipKeys, []byte(name))
	}
	return DeriveKeys(gossipKeys)
}

func testConfig() Config {
	return Config{
		Name: "n1", Boot: 7, Keys: testKeys("old", "new"),
		Removed: []string{"gone"}, RemovedAt: []netip.Addr{netip.MustParseAddr("192.0.2.9")},
	}
}

func sealed(t *testing.T, key Key, r Request) []byte {
	t.Helper()
	b, err := key.SealRequest(r)
	if err != nil {
		t.Fatal(err)
	}
	return b
}

func TestWhoGetsAnAnswer(t *testing.T) {
	for name, c := range map[string]struct {
		key, from string
		request   Request
		want      bool
	}{
		"a member":                    {"old", "192.0.2.2", Request{To: "n1"}, true},
		"a member with the next key":  {"new", "192.0.2.2", Request{To: "n1"}, true},
		"another cluster":             {"other", "192.0.2.2", Request{To: "n1"}, false},
		"a ping for another member":   {"old", "192.0.2.2", Request{To: "n3"}, false},
		"a request to relay":          {"old", "192.0.2.2", Request{To: "n1", Relay: true}, false},
		"a removed machine":           {"old", "192.0.2.2", Request{To: "n1", Machine: "gone"}, false},
		"a removed machine's address": {"old", "192.0.2.9", Request{To: "n1"}, false},
	} {
		t.Run(name, func(t *testing.T) {
			keys := testKeys(c.key)
			c.request.Nonce = NewNonce()
			out := NewResponder(0, nil).Answer(testConfig(), sealed(t, keys[0], c.request), netip.MustParseAddr(c.from), time.Hour)
			if (out != nil) != c.want {
				t.Fatalf("answered: %t", out != nil)
			}
			want := Reply{Nonce: c.request.Nonce, Stamp: Stamp{Boot: 7, Clock: time.Hour}}
			if got, err := keys.OpenReply(out); c.want && (err != nil || !reflect.DeepEqual(got, want)) {
				t.Errorf("got %+v, %v", got, err)
			}
		})
	}
}

func TestPayloadIsHandledOnce(t *testing.T) {
	cfg, large := testConfig(), bytes.Repeat([]byte{1}, MaxPayload)
	p := NewResponder(10*time.Second, func(Request) []byte { return large })
	for _, step := range []struct {
		what, from string
		boot       Boot
		stamp, now time.Duration
		want       bool
	}{
		{"a stamp of the previous fence", "n2", 7, 9, 11, false},
		{"a stamp of another boot", "n2", 8, 11, 12, false},
		{"a stamp from the future", "n2", 7, 13, 12, false},
		{"a fresh stamp", "n2", 7, 12, 12, true},
		{"the same again", "n2", 7, 12, 13, false},
		{"an older one", "n2", 7, 11, 13, false},
		{"another sender", "n3", 7, 11, 13, true},
		{"the same after it was forgotten", "n2", 7, 12, 60, false},
		{"a new one", "n2", 7, 59, 60, true},
	} {
		in := sealed(t, cfg.Keys[0], Request{From: step.from, To: "n1", After: Stamp{step.boot, step.stamp * time.Second}, Payload: []byte{1}})
		out := p.Answer(cfg, in, netip.Addr{}, step.now*time.Second)
		reply, err := cfg.Keys.OpenReply(out)
		if err != nil || reply.Handled != step.want || bytes.Equal(reply.Payload, large) != step.want || len(out) > len(in) {
			t.Errorf("%s: handled: %t, %d bytes for %d, error: %v", step.what, reply.Handled, len(out), len(in), err)
		}
	}
}

func TestLargestRequest(t *testing.T) {
	keys, name := testKeys("key"), strings.Repeat("n", maxName)
	want := Request{Nonce: NewNonce(), From: name, To: name, Machine: name[:64], Relay: true, After: Stamp{1, 2}, Payload: make([]byte, MaxPayload)}
	if got, _, err := keys.OpenRequest(sealed(t, keys[0], want)); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, %v", got, err)
	}
	want.Payload = append(want.Payload, 0)
	if _, err := keys[0].SealRequest(want); !errors.Is(err, ErrTooLarge) {
		t.Errorf("with one more byte: %v", err)
	}
}

func FuzzAnswer(f *testing.F) {
	f.Add([]byte{})
	f.Add(append(encode(header{Stamp: Stamp{7, 1}}, []byte{1}), "\x02n2\x02n1\x00"...))
	f.Fuzz(func(t *testing.T, b []byte) {
		cfg := testConfig()
		p := NewResponder(0, func(Request) []byte { return make([]byte, MaxPayload) })
		if p.Answer(cfg, b, netip.Addr{}, 2) != nil {
			t.Error("answered a datagram without the key")
		}
		in := cfg.Keys[0].seal(RequestMagic, b)
		if out := p.Answer(cfg, in, netip.Addr{}, 2); len(out) > len(in) {
			t.Errorf("answered %d bytes with %d", len(in), len(out))
		}
		if _, err := cfg.Keys.OpenReply(in); err == nil {
			t.Error("took a request for a reply")
		}
		_, _ = cfg.Keys.OpenReply(cfg.Keys[0].seal(ReplyMagic, b)) // must not panic
	})
}
