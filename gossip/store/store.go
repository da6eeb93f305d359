package store

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"golang.org/x/sync/errgroup"

	"github.com/mootkube/moot/gossip/crdt"
	"github.com/mootkube/moot/gossip/store/disk"
	"github.com/mootkube/moot/gossip/term"
	"github.com/mootkube/moot/gossip/wake"
)

// Store is a multi-version key-value store. Its methods may be called from
// many goroutines. Writes are served while [Store.Run] runs; reads and watches
// from [Open] to [Store.Close].
type Store struct {
	cfg   Config
	db    *pebble.DB
	fs    vfs.FS // the file system that Pebble uses
	cache *pebble.Cache
	lock  *pebble.Lock
	space *disk.Space
	mark  *disk.Mark
	base  crdt.Origin // the origin in the file ORIGIN

	options *pebble.Options
	opened  time.Time     // when the store was opened, by the local clock
	started time.Duration // the same by Config.Uptime; the previous process had ended by then
	reached time.Time     // timestamp of the newest change at that time

	view    atomic.Pointer[view] // the visible state
	logged  atomic.Pointer[view] // the state on disk
	fed     atomic.Pointer[view] // the state sent to followers; may not be on disk yet
	unseen  unconfirmed          // batches that are on disk but not visible yet
	recent  *recentChanges
	cached  valueCache
	pins    pins
	hub     *hub
	lessor  *lessor
	delayed delayedReplies
	stable  atomic.Pointer[crdt.Vector] // the changes that all members include
	away    atomic.Int32                // an [Away]

	leader    Leader // nil: writes are never forwarded
	shown     visibleSignal
	syncing   atomic.Pointer[time.Time] // start of the running sync, or nil
	promised  atomic.Pointer[term.ID]
	following atomic.Bool // this replica follows a leader and rejects local writes

	queue     chan *request
	committer *committer    // owned by Run once it runs
	idle      chan struct{} // holds a token while no batch is being synced

	dbMu    sync.RWMutex // held for reading while the log is read
	closing bool         // under dbMu: Close has been called
	closed  bool         // under dbMu: the log is closed

	failure  chan struct{} // closed when the log can take no more writes
	failOnce sync.Once
	failErr  error // set before failure is closed

	nudge   wake.Signal   // wakes the committer for compaction
	stop    chan struct{} // closed by Close
	stopped chan struct{} // closed when Run has returned
	running atomic.Bool   // Run has been called
}

// Run serves writes until ctx ends, the store is closed or the log fails. It owns the committer,
// the publisher and lease expiry, and may be called once. It returns nil when it is asked to stop.
// If the log fails, it returns the cause. The process should then exit, because the goroutine of
// the failed write may be stuck forever.
func (s *Store) Run(ctx context.Context) error {
	if err := s.start(); err != nil {
		return err
	}
	defer close(s.stopped)
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	group, ctx := errgroup.WithContext(ctx)
	group.Go(func() error {
		defer cancel()
		select {
		case <-ctx.Done():
			return nil
		case <-s.stop:
			return nil
		case <-s.failure:
			return fmt.Errorf("run store: %w", s.failErr)
		}
	})
	batches := make(chan *batch, 1)
	group.Go(func() error {
		defer close(batches)
		return s.committer.run(ctx, batches)
	})
	group.Go(func() error { return s.publish(batches) })
	group.Go(func() error { return s.lessor.run(ctx, s.expire) })
	var err error
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		err = group.Wait()
	}()
	select {
	case <-ended:
		return err
	case <-s.failure:
	}
	select {
	case <-ended:
	case <-time.After(failGrace):
	}
	return fmt.Errorf("run store: %w", s.failErr)
}

// failGrace is how long Run waits for its goroutines after the log failed.
const failGrace = time.Second

func (s *Store) start() error {
	s.dbMu.Lock()
	defer s.dbMu.Unlock()
	if s.closing {
		return ErrClosed
	}
	if s.running.Swap(true) {
		return errors.New("run store: already run")
	}
	return nil
}

// Close ends Run, waits for it and closes the files. Reads under way finish;
// later calls get [ErrClosed].
func (s *Store) Close() error {
	s.dbMu.Lock()
	if !s.closing {
		s.closing = true
		close(s.stop)
	}
	s.dbMu.Unlock()
	if s.running.Load() {
		<-s.stopped
	}
	s.hub.close()
	s.dbMu.Lock()
	defer s.dbMu.Unlock()
	if s.closed {
		return nil
	}
	s.closed = true
	s.cached.clear()
	defer s.cache.Unref()
	if s.failed() {
		// The log may be stuck in a failed write; the next start recovers it.
		return errors.Join(s.mark.Close(), s.lock.Close())
	}
	err := s.unlessFailed(func() error {
		err := s.committer.release()
		if err == nil && s.space.Spare() {
			err = s.db.Flush()
		}
		return errors.Join(err, s.db.Close())
	})
	if err = errors.Join(err, s.mark.Close(), s.lock.Close()); err != nil {
		return fmt.Errorf("close store: %w", err)
	}
	return nil
}

// Revision returns the newest visible revision.
func (s *Store) Revision() int64 { return s.view.Load().rev }

// CompactRevision returns the oldest revision that can still be read.
func (s *Store) CompactRevision() int64 { return s.view.Load().floor }

// Size returns the bytes the store takes on disk.
func (s *Store) Size() int64 {
	s.dbMu.RLock()
	defer s.dbMu.RUnlock()
	if s.closed || s.failed() {
		return 0
	}
	return int64(s.db.Metrics().DiskSpaceUsage())
}

func (s *Store) fail(err error) {
	s.failOnce.Do(func() {
		s.failErr = err
		close(s.failure)
	})
}

// unlessFailed runs fn, but does not wait for it once the log has failed.
func (s *Store) unlessFailed(fn func() error) error {
	done := make(chan error, 1)
	go func() { done <- fn() }()
	select {
	case err := <-done:
		return err
	case <-s.failure:
		return s.failErr
	}
}

func (s *Store) failed() bool {
	select {
	case <-s.failure:
		return true
	default:
		return false
	}
}

// SetNode changes the node number in future revisions.
func (s *Store) SetNode(ctx context.Context, n crdt.NodeNumber) error {
	return s.submit(ctx, &request{do: func(c *committer, _ *batch) error {
		c.node = n
		return nil
	}})
}

func (s *Store) nudgeCommitter() {
	s.nudge.Fire()
}
