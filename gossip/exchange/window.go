package exchange

import (
	"context"
	"sync"

	"github.com/mootkube/moot/gossip/wake"
)

// sendWindow limits the bytes that were sent on a stream and are not yet on the peer's disk.
type sendWindow struct {
	room wake.Signal

	mu    sync.Mutex
	sizes []int
	bytes int
	acked uint64
}

// acquire blocks until another size bytes may be sent.
func (f *sendWindow) acquire(ctx context.Context, size int) error {
	for {
		f.mu.Lock()
		if f.bytes == 0 || f.bytes+size <= windowBytes {
			f.addLocked(size)
			f.mu.Unlock()
			return nil
		}
		f.mu.Unlock()
		select {
		case <-f.room:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// force counts a message without waiting for room, because the peer is waiting for it.
func (f *sendWindow) force(size int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.addLocked(size)
}

func (f *sendWindow) addLocked(size int) {
	f.sizes = append(f.sizes, size)
	f.bytes += size
}

// ack records how many batches the peer has acknowledged since the stream began.
func (f *sendWindow) ack(batches uint64) {
	f.mu.Lock()
	for f.acked < batches && len(f.sizes) > 0 {
		f.bytes -= f.sizes[0]
		f.sizes = f.sizes[1:]
		f.acked++
	}
	f.mu.Unlock()
	f.room.Fire()
}
