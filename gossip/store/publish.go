package store

import (
	"fmt"
	"slices"
	"time"

	"github.com/mootkube/moot/gossip/store/disk"
)

// publish waits for each batch to be durable, makes it visible and answers its
// callers, until batches is closed.
func (s *Store) publish(batches <-chan *batch) error {
	defer s.delayed.releaseAll()
	var failed error
	s.idle <- struct{}{}
	for b := range batches {
		if failed == nil && b.disk != nil {
			if err := s.timeDisk(func() error { return s.awaitDisk(b) }); err != nil {
				failed = fmt.Errorf("sync log: %s", disk.OneLine(err.Error()))
				s.fail(failed)
			} else {
				failed = b.disk.Close()
				s.writeMark(b)
			}
		}
		s.idle <- struct{}{}
		if failed != nil {
			b.answer(failed)
			continue
		}
		s.logged.Store(b.view)
		if !b.term.IsZero() {
			s.unseen.begin(b.term, s.view.Load().rev, b.abandons)
		}
		b.answerDurable()
		if b.hidden {
			b.answer(nil)
			continue
		}
		s.unseen.add(b)
	}
	return failed
}

// feed offers a view to the followers while it is still being synced here, so that their disks work
// in parallel. It becomes visible only when it is on both disks.
func (s *Store) feed(v *view) {
	s.fed.Store(v)
	s.hub.wakeFeeds()
}

// show makes a batch visible and answers its callers.
func (s *Store) show(b *batch) {
	if old := s.view.Swap(b.view); old.floor != b.view.floor {
		s.nudgeCommitter() // versions that only the old view needed can be removed
	}
	if b.reset {
		s.pins.restart(b.view.floor)
	}
	s.recent.shrink(b.view.rev)
	s.hub.publish(b.changes, b.view.rev)
	if b.reset {
		s.hub.end(ErrCompacted)
	}
	s.shown.fire()
	s.reply(b)
}

// timeDisk calls wait and records its start time, so that [Store.CheckCanLead] can detect a stuck disk.
func (s *Store) timeDisk(wait func() error) error {
	since := time.Now()
	s.syncing.Store(&since)
	defer s.syncing.Store(nil)
	return wait()
}

// awaitDisk waits until the batch is on disk.
func (s *Store) awaitDisk(b *batch) error {
	if b.bulk != nil {
		if err := b.bulk.wait(s); err != nil {
			return err
		}
	}
	return b.disk.SyncWait()
}

// writeMark records the log's new end in the mark file.
func (s *Store) writeMark(b *batch) {
	if !b.logged {
		return
	}
	if err := s.mark.Write(b.upTo); err != nil {
		s.cfg.Log.Warn("cannot write mark file", "err", err)
	}
}

// answerDurable answers the requests that wait only for the disk, not for visibility.
func (b *batch) answerDurable() {
	b.reqs = slices.DeleteFunc(b.reqs, func(r *request) bool {
		if r.durable {
			close(r.done)
		}
		return r.durable
	})
}

// answer tells the callers that the batch is done, or that it failed.
func (b *batch) answer(err error) {
	for _, r := range b.reqs {
		if err != nil {
			r.err = err
		}
		close(r.done)
	}
}
