package store

import (
	"testing"

	"github.com/mootkube/moot/gossip/crdt"
)

func TestRemembered(t *testing.T) {
	a, _ := start(t, testConfig(t))
	cfg := testConfig(t)
	cfg.Node = 2
	b, _ := start(t, cfg)
	key := []byte("/registry/things/x")
	write := func(op Op) {
		t.Helper()
		if _, err := a.Txn(t.Context(), Txn{Then: []Op{op}}); err != nil {
			t.Fatal(err)
		}
	}
	if got := a.TombstoneVector(key); got != nil {
		t.Errorf("tombstone vector of an unknown key: got %v, want nil", got)
	}
	var past []crdt.Vector
	for range 3 {
		write(Op{Kind: OpPut, Key: key, Value: []byte("a")})
		if got := a.TombstoneVector(key); got != nil {
			t.Errorf("tombstone vector of a live key: got %v, want nil", got)
		}
		write(Op{Kind: OpDelete, Key: key})
		a.SetStable(a.Vector()) // as with no peers
		past = append(past, a.TombstoneVector(key))
	}
	for i, v := range past {
		if len(v) == 0 || i > 0 && past[i-1].Includes(v) {
			t.Errorf("the tombstone vector did not advance after delete %d: %v", i, past)
		}
	}
	tail, err := a.Tail(t.Context(), nil)
	if err != nil {
		t.Fatal(err)
	}
	defer tail.Close()
	f, err := tail.Next(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if err := b.Apply(t.Context(), f.Records, f.Vector); err != nil {
		t.Fatal(err)
	}
	if got := b.TombstoneVector(key); string(got.Append(nil)) != string(past[2].Append(nil)) {
		t.Errorf("the peer's tombstone vector is %v, want %v", got, past[2])
	}
}
