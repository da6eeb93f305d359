package exchange

import (
	"context"
	"net"
	"slices"
	"sync"

	"github.com/mootkube/moot/gossip/wake"
)

// batchQueue holds received batches until they are applied. When it reaches its limit in bytes, put
// blocks, which also slows down the peer.
type batchQueue struct {
	limit int

	mu      sync.Mutex
	batches []*records
	sizes   []int
	bytes   int
	closed  bool
	filled  wake.Signal
	room    wake.Signal
}

func newBatchQueue(limit int) *batchQueue {
	return &batchQueue{limit: limit, filled: wake.New(), room: wake.New()}
}

func (q *batchQueue) put(ctx context.Context, p *records, size int) error {
	for {
		q.mu.Lock()
		if q.closed {
			q.mu.Unlock()
			return net.ErrClosed
		}
		if q.bytes == 0 || q.bytes+size <= q.limit {
			q.batches = append(q.batches, p)
			q.sizes = append(q.sizes, size)
			q.bytes += size
			q.mu.Unlock()
			q.filled.Fire()
			return nil
		}
		q.mu.Unlock()
		select {
		case <-q.room:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// take waits for a batch and returns the queued batches, up to limit bytes. It stops after a batch
// with announcements, because the announced records must be fetched first.
func (q *batchQueue) take(ctx context.Context, limit int) ([]*records, error) {
	for {
		q.mu.Lock()
		if q.closed {
			q.mu.Unlock()
			return nil, net.ErrClosed
		}
		n, bytes := 0, 0
		for n < len(q.batches) && (n == 0 || bytes+q.sizes[n] <= limit) {
			bytes += q.sizes[n]
			n++
			if len(q.batches[n-1].Large) > 0 {
				break
			}
		}
		if n > 0 {
			taken := slices.Clone(q.batches[:n]) // copied, because Delete clears the elements
			q.batches, q.sizes, q.bytes = slices.Delete(q.batches, 0, n), slices.Delete(q.sizes, 0, n), q.bytes-bytes
			q.mu.Unlock()
			q.room.Fire()
			return taken, nil
		}
		q.mu.Unlock()
		select {
		case <-q.filled:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

func (q *batchQueue) close() {
	q.mu.Lock()
	q.closed = true
	q.mu.Unlock()
	q.filled.Fire()
	q.room.Fire()
}
