package merge

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"

	"github.com/mootkube/moot/gossip/crdt"
	"github.com/mootkube/moot/gossip/store"
	"github.com/mootkube/moot/gossip/wake"
)

const (
	// conflictMaxAge is the age up to which a conflict is reported as an Event. It equals the
	// lifetime of Events.
	conflictMaxAge = time.Hour
	// conflictSettle is the delay that batches the conflicts of one merge. conflictRetry is the
	// delay after writing an Event failed.
	conflictSettle = time.Second
	conflictRetry  = 10 * time.Second
)

// ReportConflicts reports merge conflicts as Events on the affected objects while this node is
// the leader.
func (l Leader) ReportConflicts(ctx context.Context, client kubernetes.Interface) {
	changed, cancel := l.Subscribe()
	defer cancel()
	reported := map[string]bool{}
	for ctx.Err() == nil {
		watcher, err := l.Store.Watch(ctx, store.WatchRequest{Key: []byte(store.ConflictPrefix), End: prefixEnd(store.ConflictPrefix)})
		if err != nil {
			return // the store is closing
		}
		err = l.writeEvents(ctx, client, reported)
		if err != nil && ctx.Err() == nil {
			l.Log.Warn("could not report conflicts as Events; retrying", "err", err)
		}
		awaitConflicts(ctx, watcher, changed, err != nil)
		watcher.Close()
	}
}

// awaitConflicts blocks until there may be new conflicts to report.
func awaitConflicts(ctx context.Context, watcher *store.Watcher, changed <-chan struct{}, again bool) {
	if again {
		wake.Sleep(ctx, conflictRetry)
		return
	}
	select {
	case <-ctx.Done():
	case <-changed: // this node may be the leader now
	case <-watcher.Events():
	}
	wake.Sleep(ctx, conflictSettle)
}

// writeEvents writes an Event for each recent conflict that is not yet in reported.
func (l Leader) writeEvents(ctx context.Context, client kubernetes.Interface, reported map[string]bool) error {
	if !l.Leads() {
		return nil
	}
	conflicts, err := l.Store.Conflicts(ctx)
	if err != nil {
		return err
	}
	now := time.Now()
	kept := make(map[string]bool, len(conflicts))
	for i := range conflicts {
		c := &conflicts[i]
		name := conflictName(c)
		kept[name] = true
		when := max(c.LostAt, c.KeptAt).Time()
		if reported[name] || c.Observed() || now.Sub(when) > conflictMaxAge {
			continue
		}
		object, err := conflictObject(ctx, l.Store, c)
		if err != nil {
			return err
		}
		if object != nil {
			if err := writeConflictEvent(ctx, client, name, c, object, now); err != nil {
				return err
			}
		}
		reported[name] = true
	}
	for name := range reported {
		if !kept[name] {
			delete(reported, name)
		}
	}
	return nil
}

func conflictName(c *crdt.Conflict) string {
	sum := sha256.Sum256(fmt.Appendf(nil, "%s\x00%s\x00%s\x00%s\x00%s", c.Key, c.UID, c.Path, c.LostBy, c.KeptBy))
	return fmt.Sprintf("%x", sum[:8])
}

// conflictObject returns a reference to the object of a conflict. It uses the current value, or the
// losing value if the key is gone. It returns nil if that value is not an object.
func conflictObject(ctx context.Context, db *store.Store, c *crdt.Conflict) (*corev1.ObjectReference, error) {
	found, err := db.Range(ctx, store.RangeRequest{Key: []byte(c.Key)})
	if err != nil {
		return nil, err
	}
	value := []byte(c.Lost)
	if len(found.KVs) > 0 {
		value = found.KVs[0].Value
	}
	var object metav1.PartialObjectMetadata
	if err := json.Unmarshal(value, &object); err != nil || object.Kind == "" || object.Name == "" {
		return nil, nil
	}
	return &corev1.ObjectReference{
		APIVersion: object.APIVersion, Kind: object.Kind,
		Namespace: object.Namespace, Name: object.Name, UID: object.UID,
	}, nil
}

// writeConflictEvent writes an Event that names the field but not the values, which may be secret.
func writeConflictEvent(ctx context.Context, client kubernetes.Interface, name string, c *crdt.Conflict, object *corev1.ObjectReference, now time.Time) error {
	namespace := object.Namespace
	if namespace == "" {
		namespace = metav1.NamespaceDefault
	}
	what := "The object was changed on two sides of a partition, and one version was not kept"
	if c.Path != "" {
		what = c.Path + " was changed on two sides of a partition, and one change was not kept"
	}
	event := &corev1.Event{
		ObjectMeta:     metav1.ObjectMeta{Name: "merge." + name, Namespace: namespace},
		InvolvedObject: *object,
		Type:           corev1.EventTypeWarning,
		Reason:         "MergeConflict",
		Message:        fmt.Sprintf("%s (rule: %s); `moot conflicts` shows both", what, c.Rule),
		Source:         corev1.EventSource{Component: "moot"},
		FirstTimestamp: metav1.NewTime(now), LastTimestamp: metav1.NewTime(now), Count: 1,
	}
	_, err := client.CoreV1().Events(namespace).Create(ctx, event, metav1.CreateOptions{})
	switch {
	case err == nil, apierrors.IsAlreadyExists(err):
		return nil
	case apierrors.IsNotFound(err), apierrors.HasStatusCause(err, corev1.NamespaceTerminatingCause):
		return nil // the namespace is gone or terminating
	}
	return fmt.Errorf("write event on %s %s: %w", object.Kind, object.Name, err)
}

// prefixEnd returns the end of the key range with the given prefix.
func prefixEnd(prefix string) []byte {
	end := []byte(prefix)
	end[len(end)-1]++
	return end
}
