package store

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/cockroachdb/pebble/v2"

	"github.com/mootkube/moot/gossip/crdt"
	"github.com/mootkube/moot/gossip/term"
)

// Position is a replica's position in the history that the members share.
type Position struct {
	Terms    term.Line // the history's terms; empty if the replica has no shared history
	Revision int64     // the history is on disk up to this revision
	// Memory says that the replica also has the memory-only keys, which a restart loses.
	Memory bool
	// Vector is the version vector of the visible state.
	Vector        crdt.Vector
	LastForgotten int64 // newest revision of a delete whose tombstone is gone
}

// Position returns this replica's position.
func (s *Store) Position() Position {
	v := s.logged.Load()
	return Position{Terms: v.shared.terms, Revision: v.shared.last, Memory: v.shared.memory, Vector: s.Vector(), LastForgotten: v.lastForgotten}
}

// Logged returns Position().Revision without allocating.
func (s *Store) Logged() int64 { return s.logged.Load().shared.last }

// InSharedHistory reports whether a revision belongs to the shared history or is about to, and whether there
// is a shared history at all.
func (s *Store) InSharedHistory(revision int64) (holds, shared bool) {
	p := &s.view.Load().shared
	if len(p.terms) == 0 {
		return false, false
	}
	if revision > p.last {
		return crdt.Revision(revision).Node() == p.terms.Last().Leader, true
	}
	return p.terms.Contains(revision, p.last), true
}

// sharedPosition is a view's position in the shared history.
type sharedPosition struct {
	terms  term.Line
	last   int64 // the history is complete up to this revision
	memory bool
	// partial: a snapshot of the changes after last is being installed.
	partial bool
}

var (
	sharedKey = []byte("mshared") // the log's position in the shared history
	// sharedRunKey equals runKey unless a version without shared histories has run since. That
	// version's writes are not part of the shared history.
	sharedRunKey = []byte("msharedrun")
	promiseKey   = []byte("mpromise") // newest term that this node has promised to follow
)

func (p *sharedPosition) encode() []byte {
	last := uint64(0) // 0 means the end of the log
	if p.partial {
		last = uint64(p.last)
	}
	flags := uint64(0)
	if p.partial {
		flags = 1
	}
	return p.terms.Append(binary.AppendUvarint(binary.AppendUvarint(nil, flags), last))
}

// readShared reads the log's position in the shared history. newest is the revision of the log's
// last change.
func readShared(db *pebble.DB, newest int64) (sharedPosition, error) {
	b, err := getBytes(db, sharedKey)
	if err != nil || b == nil {
		return sharedPosition{}, err
	}
	run, err := getBytes(db, runKey)
	if err != nil {
		return sharedPosition{}, err
	}
	if same, err := getBytes(db, sharedRunKey); err != nil || !bytes.Equal(run, same) {
		return sharedPosition{}, err
	}
	flags, n := binary.Uvarint(b)
	last, m := binary.Uvarint(b[max(n, 0):])
	if n <= 0 || m <= 0 {
		return sharedPosition{}, errors.New("read shared history: malformed")
	}
	p := sharedPosition{last: int64(last), partial: flags&1 != 0}
	if p.terms, err = term.DecodeLine(b[n+m:]); err != nil {
		return sharedPosition{}, fmt.Errorf("read shared history: %w", err)
	}
	if !p.partial && len(p.terms) > 0 {
		p.last = max(newest, p.terms[len(p.terms)-1].First)
	}
	return p, nil
}

// Promised returns the newest term that this node has promised to follow.
func (s *Store) Promised() term.ID { return *s.promised.Load() }

// Promise promises to follow no term before id. It returns once that is on disk.
func (s *Store) Promise(ctx context.Context, id term.ID) error {
	return s.submit(ctx, &request{durable: true, do: func(c *committer, b *batch) error {
		if now := s.Promised(); id.Compare(now) <= 0 {
			if id == now {
				return nil
			}
			return fmt.Errorf("promise to follow term %s: %s is promised already", id, now)
		}
		c.promise(b, id)
		return nil
	}})
}

func (c *committer) promise(b *batch, id term.ID) {
	value := binary.BigEndian.AppendUint64(nil, id.Number)
	c.must(c.disk(b).Set(promiseKey, binary.BigEndian.AppendUint16(value, uint16(id.Leader)), nil))
	c.store.promised.Store(&id)
}

func readPromise(db *pebble.DB) (*term.ID, error) {
	b, err := getBytes(db, promiseKey)
	if err != nil || b == nil {
		return &term.ID{}, err
	}
	if len(b) != 10 {
		return nil, fmt.Errorf("read promised term: %d bytes, want 10", len(b))
	}
	return &term.ID{Number: binary.BigEndian.Uint64(b), Leader: crdt.NodeNumber(binary.BigEndian.Uint16(b[8:]))}, nil
}
