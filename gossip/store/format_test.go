package store

import (
	"encoding/json"
	"os"
	"testing"
	"time"
)

// TestOpenFormat2 opens a directory of the first release as a power loss left it, and finds all its
// content: objects from several nodes, conflicts, a delete and leases. A replica that is filled
// from it has the same content.
func TestOpenFormat2(t *testing.T) {
	var want struct {
		Made     time.Time
		Revision int64
		Digest   string
		Keys     []struct {
			Key, Value                  string
			Create, Mod, Version, Lease int64
		}
	}
	b, err := os.ReadFile("testdata/format-2/want.json")
	if err != nil {
		t.Fatal(err)
	}
	if err := json.Unmarshal(b, &want); err != nil {
		t.Fatal(err)
	}
	cfg := testConfig(t)
	cfg.Dir = copyDir(t, "testdata/format-2/store")
	cfg.Node, cfg.Fingerprint = 1, "fixture"
	began := time.Now()
	cfg.Now = func() time.Time { return want.Made.Add(time.Minute + time.Since(began)) }
	s, _ := start(t, cfg)
	if s.Revision() <= want.Revision || s.Digest().String() != want.Digest {
		t.Errorf("revision %d, digest %s, want more than %d, and %s", s.Revision(), s.Digest(), want.Revision, want.Digest)
	}
	for _, k := range want.Keys {
		res, err := s.Range(t.Context(), RangeRequest{Key: []byte(k.Key)})
		if err != nil || len(res.KVs) != 1 {
			t.Errorf("%s: %d keys, %v", k.Key, len(res.KVs), err)
			continue
		}
		if kv := res.KVs[0]; string(kv.Value) != k.Value || kv.CreateRevision != k.Create || kv.ModRevision != k.Mod || kv.Version != k.Version || kv.Lease != k.Lease {
			t.Errorf("%s is %+v, want %+v", k.Key, kv, k)
		}
	}
	if got := get(t, s, "/registry/configmaps/default/deleted", 0); got != "<none>" {
		t.Errorf("the deleted key is back: %s", got)
	}
	if got := get(t, s, "/registry/leases/kube-system/controller", 0); got == "<none>" {
		t.Error("the Lease was lost")
	}

	other, _ := pair(t, func(c *Config) { c.Now = cfg.Now })
	tail := tailOf(t, s)
	for {
		f, err := tail.Next(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		if err := other.s.Apply(t.Context(), onWire(t, f.Records), f.Vector); err != nil {
			t.Fatal(err)
		}
		if !f.PartialSnapshot {
			break
		}
	}
	if got := other.s.Digest(); got != s.Digest() {
		t.Errorf("the bootstrapped replica has digest %s, want %s", got, s.Digest())
	}
}
