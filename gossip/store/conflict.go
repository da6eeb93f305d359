package store

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"github.com/mootkube/moot/gossip/crdt"
)

// ConflictPrefix is the prefix of the replicated keys that record the losing values of merges. Key
// and value depend only on the conflict, so replicas that detect the same conflict write the same
// entry.
const ConflictPrefix = "/moot/conflicts/"

// observedPrefix is the prefix for conflicts that are [crdt.Conflict.Observed]. Both sides of a
// partition produce them every second, and they must not displace conflicts between users' writes.
const observedPrefix = ConflictPrefix + "observed/"

// maxConflicts limits the number of conflicts of each kind. The oldest are deleted.
const maxConflicts = 1000

var conflictEnd = []byte("/moot/conflicts0")

// Conflicts returns the recorded conflicts, oldest first.
func (s *Store) Conflicts(ctx context.Context) ([]crdt.Conflict, error) {
	res, err := s.Range(ctx, RangeRequest{Key: []byte(ConflictPrefix), End: conflictEnd})
	if err != nil {
		return nil, fmt.Errorf("list conflicts: %w", err)
	}
	slices.SortFunc(res.KVs, func(a, b KeyValue) int { return cmp.Compare(a.CreateRevision, b.CreateRevision) })
	all := make([]crdt.Conflict, 0, len(res.KVs))
	for _, kv := range res.KVs {
		var conflict crdt.Conflict
		if err := json.Unmarshal(kv.Value, &conflict); err != nil {
			return nil, fmt.Errorf("list conflicts: decode %s: %w", kv.Key, err)
		}
		all = append(all, conflict)
	}
	return all, nil
}

// recordConflicts stores the conflicts that are not stored yet.
func (c *committer) recordConflicts(b *batch, lost []crdt.Conflict) {
	added := map[string]bool{}
	for i := range lost {
		if strings.HasPrefix(lost[i].Key, "/moot/") || !classOf([]byte(lost[i].Key)).durable {
			continue // not written by a user
		}
		value, err := json.Marshal(&lost[i])
		if err != nil {
			c.store.cfg.Log.Error("cannot record conflict", "key", lost[i].Key, "err", err)
			continue
		}
		sum := sha256.Sum256(value)
		prefix := ConflictPrefix
		if lost[i].Observed() {
			prefix = observedPrefix
		}
		key := append([]byte(prefix), hex.EncodeToString(sum[:16])...)
		if _, last := c.head.get(key); last != nil {
			continue
		}
		c.put(b, &Op{Kind: OpPut, Key: key, Value: value}, nil, nil, crdt.Change{})
		added[prefix] = true
	}
	for prefix := range added {
		c.trimConflicts(b, prefix)
	}
}

// trimConflicts deletes the oldest conflicts of one kind above maxConflicts.
func (c *committer) trimConflicts(b *batch, prefix string) {
	type kept struct {
		key []byte
		ver *version
	}
	var all []kept
	c.head.scan([]byte(ConflictPrefix), conflictEnd, c.head.rev, func(it *item, v *version) bool {
		if bytes.HasPrefix(it.key, []byte(observedPrefix)) == (prefix == observedPrefix) {
			all = append(all, kept{it.key, v})
		}
		return true
	})
	if len(all) <= maxConflicts {
		return
	}
	slices.SortFunc(all, func(x, y kept) int {
		return cmp.Or(cmp.Compare(x.ver.createdAt, y.ver.createdAt), bytes.Compare(x.key, y.key))
	})
	for _, k := range all[:len(all)-maxConflicts] {
		c.delete(b, k.key, k.ver, nil)
	}
}
