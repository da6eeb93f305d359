package store

import (
	"errors"
	"sync/atomic"
	"testing"

	"github.com/mootkube/moot/gossip/term"
)

// leased is a fake Leader whose lease the test controls.
type leased struct {
	Leader

	valid atomic.Bool
}

func (l *leased) Leased() bool { return l.valid.Load() }

// TestOverdueLeader: a paused leader may resume after another leader has acknowledged writes. It
// must not write, because its newer timestamps would win against those writes.
func TestOverdueLeader(t *testing.T) {
	s, others := member(t, 1), &leased{}
	others.valid.Store(true)
	s.SetLeader(others)
	id := term.ID{Number: 1, Leader: 1}
	lead(t, s, id)
	s.Confirm(id, 1<<62)
	put := Txn{Then: []Op{{Kind: OpPut, Key: []byte("/registry/pods/a"), Value: []byte("x")}}}
	if _, err := s.Local().Txn(t.Context(), put); err != nil {
		t.Fatal(err)
	}
	l, err := s.Local().Grant(t.Context(), 0, 60)
	if err != nil {
		t.Fatal(err)
	}
	others.valid.Store(false)
	before := s.Position().Revision
	_, err = s.Local().Txn(t.Context(), put)
	if revoked := s.Local().Revoke(t.Context(), l.ID); !errors.Is(err, ErrFollower) || !errors.Is(revoked, ErrFollower) {
		t.Errorf("write: got %v; lease revocation: got %v; want ErrFollower for both", err, revoked)
	}
	if now := s.Position().Revision; now != before {
		t.Errorf("the store advanced from revision %d to %d", before, now)
	}
	others.valid.Store(true)
	if _, err := s.Local().Txn(t.Context(), put); err != nil {
		t.Errorf("write with a valid leader lease again: %v", err)
	}
}
