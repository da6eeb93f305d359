package gossip

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/mootkube/moot/gossip/crdt"
	"github.com/mootkube/moot/gossip/exchange"
	"github.com/mootkube/moot/gossip/store"
)

// Replica is the store that an [Agent] replicates. [Replicate] creates one.
type Replica interface {
	exchange.Replica

	// Revision is the newest visible revision.
	Revision() int64
	// Uncovered returns the changes that are on disk but not yet in the version vector.
	Uncovered() crdt.Vector
	// SetStable tells the store that every member has these changes.
	SetStable(crdt.Vector)
	// SetAway tells the store whether any members are away.
	SetAway(store.Away)
	// Digest is equal for replicas of equal content.
	Digest() string
	// KeepOrigin tells the store that it has every change of its own origin that any member knows.
	// Without this call, a store whose disk may have been rolled back starts a new origin.
	KeepOrigin(ctx context.Context) error

	// List returns the values of the keys below prefix. Delete deletes a key.
	List(ctx context.Context, prefix string) (map[string][]byte, error)
	Delete(ctx context.Context, key string) error
}

// Replicate returns s as a Replica.
func Replicate(s *store.Store) Replica { return replica{s} }

type replica struct{ *store.Store }

func (r replica) Tail(ctx context.Context, have crdt.Vector, merged bool, delay func(crdt.Origin) time.Duration) (exchange.Tail, error) {
	open := r.Store.Tail
	if merged {
		open = r.TailToMerge
	}
	t, err := open(ctx, have)
	if err != nil {
		return nil, err
	}
	t.Delay = delay
	return t, nil
}

func (r replica) Digest() string { return r.Store.Digest().String() }

func (r replica) List(ctx context.Context, prefix string) (map[string][]byte, error) {
	end := prefix[:len(prefix)-1] + string(prefix[len(prefix)-1]+1)
	result, err := r.Range(ctx, store.RangeRequest{Key: []byte(prefix), End: []byte(end)})
	if err != nil {
		return nil, fmt.Errorf("list %s: %w", prefix, err)
	}
	out := make(map[string][]byte, len(result.KVs))
	for _, kv := range result.KVs {
		out[strings.TrimPrefix(string(kv.Key), prefix)] = kv.Value
	}
	return out, nil
}

func (r replica) Delete(ctx context.Context, key string) error {
	if _, err := r.Txn(ctx, store.Txn{Then: []store.Op{{Kind: store.OpDelete, Key: []byte(key)}}}); err != nil {
		return fmt.Errorf("delete %s: %w", key, err)
	}
	return nil
}
