package store

import (
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/mootkube/moot/gossip/crdt"
)

// clockOf gives cfg a clock that the test can set while the store runs.
func clockOf(cfg *Config) (set func(time.Time)) {
	var ahead atomic.Int64
	cfg.Now = func() time.Time { return time.Unix(0, time.Now().UnixNano()+ahead.Load()) }
	return func(to time.Time) { ahead.Store(int64(time.Until(to))) }
}

// TestClockBeyondTheEnd: if the clock is too late for a revision, writes fail with advice, and that
// time is not stored anywhere.
func TestClockBeyondTheEnd(t *testing.T) {
	for _, year := range []int{2068, 2070, 2106, 2112, 2200} {
		cfg := testConfig(t)
		set := clockOf(&cfg)
		s, stop := start(t, cfg)
		before := put(t, s, "/registry/pods/a", "1")
		del(t, s, "/registry/pods/a")
		put(t, s, "/registry/pods/b", "1")
		set(time.Date(year, 1, 1, 0, 0, 1, 0, time.UTC))
		err := tryPut(t, s, "/registry/pods/b", "2")
		if !errors.Is(err, ErrClock) || !strings.Contains(err.Error(), "timedatectl") {
			t.Errorf("put in %d: %v", year, err)
		}
		if err := s.Apply(t.Context(), []*crdt.Record{remote("/registry/pods/c", "1", 1, time.Now())}, nil); !errors.Is(err, ErrClock) {
			t.Errorf("apply of a peer's changes in %d: got %v, want ErrClock", year, err)
		}
		if got := get(t, s, "/registry/pods/b", 0); got != "1" {
			t.Errorf("read in %d: %s", year, got)
		}
		if n := countTombstones(s); n != 1 {
			t.Errorf("%d tombstones in %d, want the one that peers may need", n, year)
		}
		stop()
		if _, err := Open(cfg); !errors.Is(err, ErrClock) {
			t.Errorf("open in %d: %v", year, err)
		}

		set(time.Now())
		s, stop = start(t, cfg)
		set(time.Date(year, 1, 1, 0, 0, 1, 0, time.UTC))
		if err := tryPut(t, s, "/registry/pods/b", "2"); !errors.Is(err, ErrClock) {
			t.Errorf("put in %d after a restart: %v", year, err)
		}
		set(time.Now())
		after := put(t, s, "/registry/pods/b", "3")
		if gap := crdt.Revision(after).Time().Sub(crdt.Revision(before).Time()); gap < 0 || gap > time.Minute {
			t.Errorf("revisions jumped by %v", gap)
		}
		stop()
	}
}

// TestCeilingOfAWrongClock: a version that did not check the clock may have reserved all remaining
// revisions without writing anything.
func TestCeilingOfAWrongClock(t *testing.T) {
	cfg := testConfig(t)
	s, stop := start(t, cfg)
	put(t, s, "/registry/pods/a", "1")
	for name, rev := range map[string]crdt.Revision{"the last": crdt.RevisionAt(time.Date(2070, 1, 1, 0, 0, 0, 0, time.UTC), cfg.Node), "beyond": -1} {
		if err := s.db.Set(ceilingKey, encodeCeiling(ceiling{rev: rev, seq: 1000}), pebble.Sync); err != nil {
			t.Fatal(err)
		}
		crashed := cfg
		crashed.Dir = copyDir(t, cfg.Dir)
		again, stopAgain := start(t, crashed)
		if got := get(t, again, "/registry/pods/a", 0); got != "1" {
			t.Errorf("%s: got value %s, want 1", name, got)
		}
		if gap := time.Until(crdt.Revision(put(t, again, "/registry/pods/a", "2")).Time()); gap.Abs() > time.Minute {
			t.Errorf("%s: revisions continue %v from the current time", name, gap)
		}
		stopAgain()
	}
	stop()
}

// TestClockOfThePast: a machine without a hardware clock starts in 1970. Its store accepts changes
// from peers with correct clocks and continues from their time.
func TestClockOfThePast(t *testing.T) {
	for what, year := range map[string]int{"no clock": 1970, "before time": 1901, "firmware's": 2000} {
		t.Run(what, func(t *testing.T) {
			a, b := pair(t, func(cfg *Config) {
				if cfg.Node == 2 {
					cfg.Now = func() time.Time { return time.Date(year, 1, 1, 0, 0, 1, 0, time.UTC) }
				}
			})
			put(t, a.s, "/registry/x/a", "1")
			a.settle()
			put(t, b.s, "/registry/x/a", "2")
			a.settle()
			if got := get(t, a.s, "/registry/x/a", 0); got != "2" {
				t.Errorf("a has %s after the later write", got)
			}
			b.restart()
			a.settle()
			a.check()
		})
	}
}
