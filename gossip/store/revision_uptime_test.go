package store

import (
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/mootkube/moot/gossip/crdt"
)

func TestUptimeBound(t *testing.T) {
	rev := func(d time.Duration) crdt.Revision { return crdt.RevisionAt(testEpoch.Add(d), 7) }
	p := uptimeBound{}.next(rev(0), rev(0), "boot 1", time.Minute)
	if !p.covers(rev(aheadReserve), time.Minute) || p.covers(rev(aheadReserve+time.Millisecond), time.Minute) {
		t.Error("the slack of a new bound is wrong")
	}
	for name, c := range map[string]struct{ issued, clock, uptime, want time.Duration }{
		"there is room":         {time.Second / 2, time.Second / 2, 0, aheadReserve},
		"nobody has used it":    {0, 0, time.Hour, aheadReserve},
		"clock set forward":     {0, time.Hour, 0, time.Hour + aheadReserve},
		"clock set back":        {0, -time.Hour, 0, aheadReserve / 10},
		"more than time passes": {2 * time.Second, 0, 0, 2*time.Second + aheadReserve/10},
	} {
		if next := p.next(rev(c.issued), rev(c.clock), "boot 1", time.Minute+c.uptime); next.rev != rev(c.want) {
			t.Errorf("%s: up to %s, want %s", name, next.rev, rev(c.want))
		}
	}
	p.ceiling = rev(time.Hour)
	for name, c := range map[string]struct {
		reserved crdt.Revision
		boot     string
		after    time.Duration
		want     crdt.Revision
	}{
		"same boot":            {rev(time.Hour), "boot 1", 10 * time.Second, rev(10*time.Second + aheadReserve)},
		"same boot, later":     {rev(time.Hour), "boot 1", 2 * time.Hour, rev(time.Hour)},
		"another boot":         {rev(time.Hour), "boot 2", 10 * time.Second, rev(time.Hour)},
		"nothing is known":     {rev(time.Hour), "", 10 * time.Second, rev(time.Hour)},
		"older version ran on": {rev(time.Hour + time.Second), "boot 1", 10 * time.Second, rev(time.Hour + time.Second)},
	} {
		if got := p.lastIssued(c.reserved, c.boot, time.Minute+c.after); got != c.want {
			t.Errorf("%s: last issued revision is %s, want %s", name, got, c.want)
		}
	}
}

// machine simulates clock changes and reboots across restarts of a store.
type machine struct {
	clock, uptime atomic.Int64 // clock is the time since testEpoch
	boots         int
}

func (m *machine) now() time.Time { return testEpoch.Add(time.Duration(m.clock.Load())) }

func (m *machine) pass(d time.Duration) {
	m.clock.Add(int64(d))
	m.uptime.Add(int64(d))
}

func (m *machine) boot() {
	m.boots++
	m.uptime.Store(0)
}

func (m *machine) configure(cfg *Config) {
	cfg.Boot, cfg.Now = fmt.Sprint("boot ", m.boots), m.now
	cfg.Uptime = func() time.Duration { return time.Duration(m.uptime.Load()) }
}

// TestRevisionsAfterACrash: revisions continue near the clock, unless the machine rebooted.
func TestRevisionsAfterACrash(t *testing.T) {
	for name, c := range map[string]struct {
		boot bool
		want time.Duration
	}{"of the process": {false, aheadReserve}, "of the machine": {true, time.Hour - 9*time.Minute}} {
		t.Run(name, func(t *testing.T) {
			fs, cfg := vfs.NewCrashableMem(), testConfig(t)
			m := &machine{}
			for range 3 {
				cfg.FS = fs
				m.configure(&cfg)
				s, stop := start(t, cfg)
				var last int64
				for range 9 {
					m.pass(time.Minute)
					last = put(t, s, "/registry/leases/kube-system/x", "renewed")
				}
				fs = fs.CrashClone(vfs.CrashCloneCfg{})
				stop()
				if c.boot {
					m.boot()
				}
				cfg.FS = fs
				m.configure(&cfg)
				again, stop := start(t, cfg)
				ahead := crdt.Revision(again.Revision()).Time().Sub(m.now())
				if again.Revision() <= last || ahead > c.want+time.Second/10 {
					t.Errorf("revisions continue at %s, %v ahead, after %s", crdt.Revision(again.Revision()), ahead, crdt.Revision(last))
				}
				fs = fs.CrashClone(vfs.CrashCloneCfg{})
				stop()
				m.pass(3 * time.Hour)
			}
		})
	}
}

// TestNoRevisionTwice: clocks jump, machines reboot, and stores stop or crash. No revision is
// issued twice.
func TestNoRevisionTwice(t *testing.T) {
	for seed := range uint64(20) {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			rng := rand.New(rand.NewPCG(seed, 0))
			fs, cfg := vfs.NewCrashableMem(), testConfig(t)
			m := &machine{}
			cfg.FS = fs
			m.configure(&cfg)
			s, stop := start(t, cfg)
			last := s.Revision()
			check := func(rev int64) {
				t.Helper()
				if rev <= last {
					t.Fatalf("%s after %s", crdt.Revision(rev), crdt.Revision(last))
				}
				last = rev
			}
			for range 200 {
				switch rng.IntN(12) {
				case 0:
					m.clock.Add(rng.Int64N(int64(4*time.Hour)) - int64(2*time.Hour))
				case 1, 2:
					crashed := fs.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: rng.IntN(101), RNG: rng})
					clean := rng.IntN(4) == 0
					stop()
					if !clean {
						fs = crashed
					}
					if rng.IntN(3) == 0 {
						m.boot()
					}
					m.pass(time.Duration(rng.Int64N(int64(10 * time.Second))))
					cfg.FS = fs
					m.configure(&cfg)
					s, stop = start(t, cfg)
					check(s.Revision())
				case 3, 4, 5:
					check(put(t, s, "/registry/pods/a", "x"))
				default:
					m.pass(time.Duration(rng.Int64N(int64(time.Minute))))
					check(put(t, s, "/registry/leases/kube-system/x", "renewed"))
				}
			}
		})
	}
}
