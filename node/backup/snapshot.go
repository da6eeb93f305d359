package backup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/mootkube/moot/gossip/store"
	"github.com/mootkube/moot/node/pki"
)

const (
	backupPage    = 256 // keys read at once
	progressEvery = 2 * time.Second
)

// backupStore is the subset of the store that a backup needs.
type backupStore interface {
	Range(ctx context.Context, req store.RangeRequest) (store.RangeResult, error)
	Revision() int64
}

// Write writes a snapshot of all replicated, durable keys at one revision.
func Write(ctx context.Context, w io.Writer, s backupStore, h Header, m pki.Material) error {
	h.Revision = s.Revision()
	out, err := NewWriter(w, h, m)
	if err != nil {
		return err
	}
	for next := []byte{0}; ; {
		page, err := s.Range(ctx, store.RangeRequest{Key: next, End: []byte{0}, Revision: h.Revision, Limit: backupPage})
		if errors.Is(err, store.ErrCompacted) {
			return fmt.Errorf("read the store: %w: the backup took longer than history is retained; write to a faster disk", err)
		}
		if err != nil {
			return fmt.Errorf("read the store: %w", err)
		}
		for _, kv := range page.KVs {
			if !store.IsBackedUp(kv.Key) {
				continue
			}
			if err := out.Put(kv.Key, kv.Value); err != nil {
				return err
			}
		}
		if !page.More || len(page.KVs) == 0 {
			return out.Close()
		}
		next = append(page.KVs[len(page.KVs)-1].Key, 0)
	}
}
