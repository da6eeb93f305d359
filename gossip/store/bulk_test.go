package store

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/mootkube/moot/gossip/crdt"
)

// sent returns the frames that send count objects of about 4 KB to a new replica.
func sent(t *testing.T, count int) []Frame {
	t.Helper()
	from, _ := start(t, testConfig(t))
	value := strings.Repeat("x", 4000)
	var group sync.WaitGroup
	for w := range 8 {
		group.Go(func() {
			for i := w; i < count; i += 8 {
				put(t, from, fmt.Sprintf("/registry/configmaps/default/%05d", i), fmt.Sprint(i, value))
			}
		})
	}
	group.Wait()
	tail, err := from.Tail(t.Context(), nil)
	if err != nil {
		t.Fatal(err)
	}
	defer tail.Close()
	var all []Frame
	for seen := (crdt.Vector{}); !seen.Includes(from.Vector()); {
		f, err := tail.Next(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		all = append(all, f)
		seen.Join(f.Vector)
	}
	return all
}

// copies returns copies of the records, which a store may renumber.
func copies(records []*crdt.Record) []*crdt.Record {
	all := make([]*crdt.Record, len(records))
	for i, r := range records {
		c := *r
		all[i] = &c
	}
	return all
}

// TestBulkIsIngested: large transfers bypass the write-ahead log and survive a restart.
func TestBulkIsIngested(t *testing.T) {
	frames := sent(t, 2000)
	cfg := testConfig(t)
	cfg.RecentBytes, cfg.ReadBytes = 1, 1
	s, stop := start(t, cfg)
	put(t, s, "/registry/pods/before", "own")
	for _, f := range frames {
		if err := s.Apply(t.Context(), copies(f.Records), f.Vector); err != nil {
			t.Fatal(err)
		}
		put(t, s, "/registry/pods/between", "own")
	}
	m := s.db.Metrics()
	tables, tableBytes := uint64(0), uint64(0)
	for _, l := range m.Levels {
		tables += l.TablesIngested
		tableBytes += l.TableBytesIngested
	}
	if tables < uint64(len(frames))-1 || m.WAL.BytesWritten > 1<<20 {
		t.Errorf("%d tables of %d bytes ingested for %d frames, %d bytes went to the write-ahead log", tables, tableBytes, len(frames), m.WAL.BytesWritten)
	}
	digest, vector, rev := s.Digest(), s.Vector(), s.Revision()
	stop()
	s, _ = start(t, cfg)
	if s.Digest() != digest || !s.Vector().Includes(durableOrigins(vector)) || s.Revision() < rev {
		t.Errorf("after a restart digest %v, vector %v, revision %d; before %v, %v, %d", s.Digest(), s.Vector(), s.Revision(), digest, vector, rev)
	}
	if got := get(t, s, "/registry/configmaps/default/01999", 0); !strings.HasPrefix(got, "1999x") {
		t.Errorf("after a restart an object has the wrong value %.20q", got)
	}
}

// TestBulkKnownAlready: a transfer of known changes leaves no table behind.
func TestBulkKnownAlready(t *testing.T) {
	frames := sent(t, 600)
	cfg := testConfig(t)
	s, stop := start(t, cfg)
	for range 2 {
		for _, f := range frames {
			if err := s.Apply(t.Context(), copies(f.Records), f.Vector); err != nil {
				t.Fatal(err)
			}
		}
	}
	if left, err := os.ReadDir(cfg.Dir); err != nil || bytes.Contains(fmt.Append(nil, left), []byte("BULK")) {
		t.Errorf("want no leftover table, got files %v, error %v", left, err)
	}
	stop()
	start(t, cfg)
}

// TestBulkPowerLoss simulates power losses at random moments while tables are ingested, keeping a
// random part of the unsynced data. The store must open, have all acknowledged changes, and accept
// the rest.
func TestBulkPowerLoss(t *testing.T) {
	frames := sent(t, 3000)
	rng := rand.New(rand.NewPCG(uint64(os.Getpid()), 0))
	for range 5 {
		loseBulkPower(t, frames, rng)
	}
}

func loseBulkPower(t *testing.T, frames []Frame, rng *rand.Rand) {
	t.Helper()
	fs := vfs.NewCrashableMem()
	cfg := testConfig(t)
	cfg.FS = fs
	cfg.HistoryEntries = 500 // the history is compacted during the test
	s, end := start(t, cfg)
	defer end()
	var applied, own atomic.Int64 // frames applied, and the last local write
	stop := make(chan struct{})
	var wg sync.WaitGroup
	wg.Go(func() {
		for _, f := range frames {
			if err := s.Apply(t.Context(), copies(f.Records), f.Vector); err != nil {
				t.Error(err)
				return
			}
			applied.Add(1)
		}
	})
	wg.Go(func() {
		for i := int64(1); ; i++ {
			select {
			case <-stop:
				return
			default:
			}
			put(t, s, "/moot/local/own", fmt.Sprint(i))
			own.Store(i)
		}
	})
	for i := range 3 {
		want, more := own.Load(), min(applied.Load()+rng.Int64N(4), int64(len(frames)))
		eventually(t, "more frames are applied", func() bool { return applied.Load() >= more })
		crashed := fs.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: rng.IntN(101), RNG: rng})
		checkBulkCrashed(t, i, cfg, crashed, frames, int(want))
	}
	close(stop)
	wg.Wait()
}

func checkBulkCrashed(t *testing.T, i int, cfg Config, fs *vfs.MemFS, frames []Frame, own int) {
	t.Helper()
	cfg.FS = fs
	s, stop := start(t, cfg)
	defer stop()
	var got int
	if _, err := fmt.Sscan(get(t, s, "/moot/local/own", 0), &got); err != nil && own > 0 || got < own {
		t.Errorf("crash %d: local write %d was acknowledged, but read %d: %v", i, own, got, err)
	}
	last, want := frames[len(frames)-1], int64(0)
	for _, f := range frames {
		want += int64(len(f.Records))
	}
	if s.Vector().Includes(last.Vector) && s.Digest().Keys < want {
		t.Errorf("crash %d: the version vector covers everything, but only %d keys exist", i, s.Digest().Keys)
	}
	for _, f := range frames {
		if err := s.Apply(t.Context(), copies(f.Records), f.Vector); err != nil {
			t.Fatalf("crash %d: %v", i, err)
		}
	}
	if s.Digest().Keys != want {
		t.Errorf("crash %d: %d keys after all frames were applied again", i, s.Digest().Keys)
	}
}

// linkedFS reports when a table is linked into the database, and when it has been ingested.
type linkedFS struct {
	*vfs.MemFS
	linked, taken func()
}

func (fs *linkedFS) Unwrap() vfs.FS { return fs.MemFS }

func (fs *linkedFS) Link(from, to string) error {
	err := fs.MemFS.Link(from, to)
	if strings.Contains(from, "BULK") {
		fs.linked()
	}
	return err
}

func (fs *linkedFS) Remove(name string) error {
	if _, err := fs.Stat(name); err == nil && strings.Contains(name, "BULK") {
		fs.taken()
	}
	return fs.MemFS.Remove(name)
}

// TestBulkInterrupted simulates a power loss between the steps of ingesting a table.
func TestBulkInterrupted(t *testing.T) {
	frames := sent(t, 600)
	for _, taken := range []bool{false, true} {
		t.Run(fmt.Sprint("taken=", taken), func(t *testing.T) {
			fs := &linkedFS{MemFS: vfs.NewCrashableMem(), linked: func() {}, taken: func() {}}
			var crashed *vfs.MemFS
			var once sync.Once
			crash := func() { once.Do(func() { crashed = fs.CrashClone(vfs.CrashCloneCfg{}) }) }
			if taken {
				fs.taken = crash
			} else {
				fs.linked = crash
			}
			cfg := testConfig(t)
			cfg.FS = fs
			s, stop := start(t, cfg)
			for _, f := range frames {
				if err := s.Apply(t.Context(), copies(f.Records), f.Vector); err != nil {
					t.Fatal(err)
				}
			}
			stop()
			if crashed == nil {
				t.Fatal("no table was ingested")
			}
			again := cfg
			again.FS = crashed
			s, _ = start(t, again)
			if n := s.Digest().Keys; n > 0 || len(s.Vector()) > 0 {
				t.Errorf("an incomplete batch left %d keys and version vector %v", n, s.Vector())
			}
			checkBulkCrashed(t, 0, cfg, crashed.CrashClone(vfs.CrashCloneCfg{}), frames, 0)
		})
	}
}
