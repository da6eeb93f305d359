// Package storetest runs real stores for the tests of other packages.
package storetest

import (
	"context"
	"errors"
	"strings"
	"testing"

	"github.com/mootkube/moot/gossip/store"
)

// Run opens a store in dir, and runs it until the test ends.
func Run(t testing.TB, dir string) *store.Store {
	t.Helper()
	return RunWith(t, store.DefaultConfig(dir))
}

// RunWith is Run with a configuration.
func RunWith(t testing.TB, cfg store.Config) *store.Store {
	t.Helper()
	db, err := store.Open(cfg)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- db.Run(ctx) }()
	t.Cleanup(func() {
		cancel()
		if err := errors.Join(<-done, db.Close()); err != nil {
			t.Error(err)
		}
	})
	return db
}

// Put writes a key.
func Put(t *testing.T, db *store.Store, key, value string) {
	t.Helper()
	if _, err := db.Txn(t.Context(), store.Txn{Then: []store.Op{{Kind: store.OpPut, Key: []byte(key), Value: []byte(value)}}}); err != nil {
		t.Fatal(err)
	}
}

// Content returns everything that a backup of the store would contain, except Moot's own keys.
func Content(t *testing.T, db *store.Store) map[string]string {
	t.Helper()
	result, err := db.Range(t.Context(), store.RangeRequest{Key: []byte{0}, End: []byte{0}})
	if err != nil {
		t.Fatal(err)
	}
	all := map[string]string{}
	for _, kv := range result.KVs {
		if store.IsBackedUp(kv.Key) && !strings.HasPrefix(string(kv.Key), "/moot/") {
			all[string(kv.Key)] = string(kv.Value)
		}
	}
	return all
}
