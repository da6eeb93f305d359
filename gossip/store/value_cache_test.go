package store

import (
	"bytes"
	"fmt"
	"maps"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
)

func (c *valueCache) size() (values int, size int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, generation := range []map[int64][]byte{c.newer, c.older} {
		for _, value := range generation {
			values++
			size += int64(len(value)) + valueOverhead
		}
	}
	return values, size
}

// TestValueCache: values that are read again stay, others are dropped, and the limit is never
// exceeded.
func TestValueCache(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &valueCache{limit: 100_000}
		defer c.clear()
		add := func(rev int64, size int) { c.add([]KeyValue{{ModRevision: rev, Value: make([]byte, size)}}, []int{0}) }
		add(1, 100)
		for rev := range int64(1000) {
			add(rev+2, 1000)
			if _, ok := c.get(1); !ok {
				t.Fatalf("a constantly read value is evicted after %d others", rev)
			}
			if _, size := c.size(); size > c.limit {
				t.Fatalf("%d bytes are cached, %d are allowed", size, c.limit)
			}
		}
		if _, ok := c.get(2); ok {
			t.Error("an unread value stays cached")
		}
		add(5000, 60_000)
		if _, ok := c.get(5000); ok {
			t.Error("a value that is larger than a generation is cached")
		}
		for range 5 {
			pass(cachedFor - time.Second)
			if _, ok := c.get(1); !ok {
				t.Fatal("an occasionally read value is evicted")
			}
		}
		pass(2*cachedFor + time.Second)
		if n, _ := c.size(); n > 0 || c.timer != nil {
			t.Errorf("%d values are cached by an idle store", n)
		}
	})
}

// TestReadsFromEverySource: values are the same from memory, from the cache and from the log, in
// single and batched reads.
func TestReadsFromEverySource(t *testing.T) {
	cfg := testConfig(t)
	cfg.FS, cfg.RecentBytes, cfg.ReadBytes = vfs.NewMem(), 20_000, 40_000
	s, _ := start(t, cfg)
	rng := rand.New(rand.NewPCG(3, 4))
	want := map[string]string{}
	var revs []int64
	var states []map[string]string
	for i := range 600 {
		key := fmt.Sprint("/registry/configmaps/", rng.IntN(40))
		if i%10 == 0 {
			key = fmt.Sprint("/registry/events/", i)
		}
		want[key] = string(bytes.Repeat([]byte{byte('a' + i%26)}, rng.IntN(1000)))
		rev := put(t, s, key, want[key])
		if i%50 == 0 {
			revs, states = append(revs, rev), append(states, maps.Clone(want))
		}
	}
	for range 300 {
		i := rng.IntN(len(revs))
		req := RangeRequest{Key: []byte("/registry/"), End: []byte("/registry0"), Revision: revs[i], Limit: int64(rng.IntN(30))}
		if rng.IntN(2) == 0 {
			req.Key = fmt.Append(nil, "/registry/configmaps/", rng.IntN(40))
			if rng.IntN(2) == 0 {
				req.End = nil
			}
		}
		res, err := s.Range(t.Context(), req)
		if err != nil {
			t.Fatal(err)
		}
		for _, kv := range res.KVs {
			if string(kv.Value) != states[i][string(kv.Key)] {
				t.Fatalf("%s at %d has %d bytes of %.1q, want %.1q", kv.Key, revs[i], len(kv.Value), kv.Value, states[i][string(kv.Key)])
			}
		}
	}
}
