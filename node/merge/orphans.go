package merge

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/mootkube/moot/gossip/crdt"
	"github.com/mootkube/moot/gossip/store"
)

const (
	objectPrefix    = "/registry/"
	namespacePrefix = objectPrefix + "namespaces/"
)

// orphanSweeps returns the delays before the sweeps that follow a membership change. Changes made
// during a partition arrive within seconds after it heals. The last delay repeats, because
// concurrent writes on two members can also create orphans.
func orphanSweeps() []time.Duration {
	return []time.Duration{time.Second, 3 * time.Second, 5 * time.Second, 10 * time.Second, 30 * time.Second, 10 * time.Minute}
}

// DeleteOrphans deletes orphans while this node is the leader. An orphan is an object that was
// created while another member deleted its namespace or its CustomResourceDefinition. The API does
// not serve it, so nobody could delete it and its pods would run forever. Each deleted orphan is
// recorded as a conflict.
func (l Leader) DeleteOrphans(ctx context.Context) {
	changed, cancel := l.Subscribe()
	defer cancel()
	sweeps := orphanSweeps()
	var seen map[string]int64
	for next := 0; ctx.Err() == nil; next = min(next+1, len(sweeps)-1) {
		timer := time.NewTimer(sweeps[next])
		select {
		case <-ctx.Done():
		case <-timer.C:
		case <-changed:
			timer.Stop()
			next = -1 // start again with the first delay
			continue
		}
		if !l.Leads() {
			seen = nil
			continue
		}
		var err error
		if seen, err = l.sweepOrphans(ctx, seen); err != nil && ctx.Err() == nil {
			l.Log.Warn("could not delete all orphaned objects; retrying", "err", err)
		}
	}
}

// sweepOrphans deletes the orphans that the previous sweep saw with the same revision, and returns
// the new ones.
func (l Leader) sweepOrphans(ctx context.Context, before map[string]int64) (map[string]int64, error) {
	db := l.Store
	keys, err := db.Range(ctx, store.RangeRequest{Key: []byte(objectPrefix), End: prefixEnd(objectPrefix), KeysOnly: true})
	if err != nil {
		return nil, fmt.Errorf("list keys: %w", err)
	}
	existing := findParents(keys.KVs)
	seen := map[string]int64{}
	for _, kv := range keys.KVs {
		key := string(kv.Key)
		if len(existing.missing(key)) == 0 {
			continue
		}
		found, err := db.Range(ctx, store.RangeRequest{Key: kv.Key})
		if err != nil {
			return nil, fmt.Errorf("read %s: %w", key, err)
		}
		if len(found.KVs) == 0 {
			continue
		}
		parent, uid := existing.orphan(key, found.KVs[0].Value)
		switch {
		case parent == "":
		case before[key] != found.KVs[0].ModRevision:
			seen[key] = found.KVs[0].ModRevision
		default:
			if err := deleteOrphan(ctx, db, &found.KVs[0], parent, uid); err != nil {
				return seen, err
			}
			l.Log.Info("deleted an object whose namespace or CustomResourceDefinition was deleted on another member", "key", key, "missing", parent)
		}
	}
	return seen, nil
}

// parents is the set of keys of all namespaces and CustomResourceDefinitions.
type parents map[string]bool

func findParents(kvs []store.KeyValue) parents {
	p := parents{}
	for _, kv := range kvs {
		if bytes.HasPrefix(kv.Key, []byte(namespacePrefix)) || bytes.HasPrefix(kv.Key, []byte(definitionsPrefix)) {
			p[string(kv.Key)] = true
		}
	}
	return p
}

// missing guesses an object's parents from its key and returns those that do not exist.
func (p parents) missing(key string) []string {
	parts := strings.Split(strings.TrimPrefix(key, objectPrefix), "/")
	if len(parts) < 3 || parts[0] == "events" { // Events expire within an hour
		return nil
	}
	wanted := []string{namespacePrefix + parts[len(parts)-2]}
	if strings.Contains(parts[0], ".") {
		wanted = append(wanted, definitionsPrefix+parts[1]+"."+parts[0])
	}
	return slices.DeleteFunc(wanted, func(parent string) bool { return p[parent] })
}

// orphan decodes the object to confirm which parent is missing. It returns "" if none is.
func (p parents) orphan(key string, value []byte) (parent, uid string) {
	var object metav1.PartialObjectMetadata
	if json.Unmarshal(value, &object) != nil {
		return "", ""
	}
	parts := strings.Split(strings.TrimPrefix(key, objectPrefix), "/")
	for _, parent := range p.missing(key) {
		name, namespaced := strings.CutPrefix(parent, namespacePrefix)
		switch {
		case namespaced && object.Namespace == name && !isPermanentNamespace(name):
			return parent, string(object.UID)
		case !namespaced && isCustomGroup(parts[0]) && strings.HasPrefix(object.APIVersion, parts[0]+"/"):
			return parent, string(object.UID)
		}
	}
	return "", ""
}

// isPermanentNamespace reports whether a namespace cannot be deleted. At the first start, objects
// may be created in such a namespace before it exists.
func isPermanentNamespace(namespace string) bool {
	return namespace == metav1.NamespaceDefault || strings.HasPrefix(namespace, "kube-")
}

// isCustomGroup reports whether an API group that appears in store keys is defined by
// CustomResourceDefinitions.
func isCustomGroup(group string) bool {
	return group != "apiextensions.k8s.io" && group != "apiregistration.k8s.io"
}

// deleteOrphan deletes an object and records a conflict, unless the object has changed or its
// parent exists again.
func deleteOrphan(ctx context.Context, db *store.Store, kv *store.KeyValue, parent, uid string) error {
	now := crdt.TimestampAt(time.Now())
	lost, err := json.Marshal(crdt.Conflict{
		Key: string(kv.Key), UID: uid, Rule: crdt.RuleDeleted, Lost: kv.Value, LostAt: now, KeptAt: now,
	})
	if err != nil {
		return fmt.Errorf("describe orphan %s: %w", kv.Key, err)
	}
	sum := sha256.Sum256(lost)
	_, err = db.Txn(ctx, store.Txn{
		If: []store.Compare{
			{Key: kv.Key, Target: store.TargetMod, Relation: store.Equal, Int: kv.ModRevision},
			{Key: []byte(parent), Target: store.TargetCreate, Relation: store.Equal},
		},
		Then: []store.Op{
			{Kind: store.OpDelete, Key: kv.Key},
			{Kind: store.OpPut, Key: append([]byte(store.ConflictPrefix), hex.EncodeToString(sum[:16])...), Value: lost},
		},
	})
	if err != nil {
		return fmt.Errorf("delete orphan %s: %w", kv.Key, err)
	}
	return nil
}
