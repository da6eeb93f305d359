package merge

import (
	"context"
	"log/slog"
	"slices"
	"sync/atomic"

	"github.com/mootkube/moot/gossip/crdt"
	"github.com/mootkube/moot/gossip/store"
)

const definitionsPrefix = "/registry/apiextensions.k8s.io/customresourcedefinitions/"

// Schemas tells the store how to merge the lists in an object. Built-in kinds use a table, and
// custom kinds use the CustomResourceDefinitions in this replica. Only local writes consult it;
// merges never do.
type Schemas struct {
	builtin crdt.Schema
	custom  atomic.Pointer[crdt.Schemas]
}

// NewSchemas returns the schemas of the built-in kinds.
func NewSchemas() *Schemas { return &Schemas{builtin: crdt.Builtin()} }

// Type implements [crdt.Schema].
func (s *Schemas) Type(apiVersion, kind string) *crdt.Type {
	if t := s.builtin.Type(apiVersion, kind); t != nil {
		return t
	}
	if custom := s.custom.Load(); custom != nil {
		return custom.Type(apiVersion, kind)
	}
	return nil
}

// Follow keeps the schemas of custom kinds in sync with db until ctx ends or db closes.
func (s *Schemas) Follow(ctx context.Context, db *store.Store, log *slog.Logger) {
	byKey, end := map[string]crdt.Schema{}, prefixEnd(definitionsPrefix)
	for ctx.Err() == nil {
		found, err := db.Range(ctx, store.RangeRequest{Key: []byte(definitionsPrefix), End: end})
		if err != nil {
			return
		}
		clear(byKey)
		for _, kv := range found.KVs {
			readDefinition(byKey, kv, log)
		}
		s.publish(byKey)
		watcher, err := db.Watch(ctx, store.WatchRequest{Key: []byte(definitionsPrefix), End: end, StartRevision: found.Revision + 1})
		if err != nil {
			continue // compacted meanwhile: list again
		}
		for batch := range watcher.Events() {
			for _, e := range batch.Events {
				if e.Type == store.EventDelete {
					delete(byKey, string(e.KV.Key))
				} else {
					readDefinition(byKey, e.KV, log)
				}
			}
			s.publish(byKey)
		}
		watcher.Close()
	}
}

// readDefinition adds one CustomResourceDefinition to byKey. If it cannot be parsed, the lists of
// its kind merge atomically.
func readDefinition(byKey map[string]crdt.Schema, kv store.KeyValue, log *slog.Logger) {
	schema, err := crdt.ReadCRD(kv.Value)
	if err != nil {
		log.Warn("lists of a custom kind are merged as one value", "key", string(kv.Key), "err", err)
		delete(byKey, string(kv.Key))
		return
	}
	byKey[string(kv.Key)] = schema
}

func (s *Schemas) publish(byKey map[string]crdt.Schema) {
	keys := make([]string, 0, len(byKey))
	for key := range byKey {
		keys = append(keys, key)
	}
	slices.Sort(keys)
	all := make(crdt.Schemas, 0, len(keys))
	for _, key := range keys {
		all = append(all, byKey[key])
	}
	s.custom.Store(&all)
}
