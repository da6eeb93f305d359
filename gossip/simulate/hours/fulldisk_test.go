package hours

import (
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/mootkube/moot/gossip/simulate"
	"github.com/mootkube/moot/gossip/store"
)

// diskWithRoom is a disk that a test can mark as full.
type diskWithRoom struct {
	vfs.FS
	full *atomic.Bool
}

func (d diskWithRoom) GetDiskUsage(string) (vfs.DiskUsage, error) {
	if d.full.Load() {
		return vfs.DiskUsage{TotalBytes: 1 << 30}, nil
	}
	return vfs.DiskUsage{TotalBytes: 1 << 30, AvailBytes: 1 << 30}, nil
}

// TestLeadersDiskFills checks that the oldest member permanently gives up leadership of the history
// and of the cluster when its disk is full.
func TestLeadersDiskFills(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var full atomic.Bool
		m := newMachines(t, 3, 1, func(cfg *store.Config) {
			if cfg.Fingerprint == "n1" {
				cfg.FS, cfg.MinFreeBytes = diskWithRoom{cfg.FS, &full}, 1<<20
			}
		})
		oldest, rest := m.Nodes[0], m.Nodes[1:]
		for _, n := range rest {
			m.stop(n)
			simulate.Pass(10 * time.Second)
			m.start(n)
		}
		m.await("all nodes share one term", func() bool { return m.united(m.Nodes) })
		leads := func() bool { l, ok := rest[1].Agent.Leader(); return ok && l.Name == oldest.Name }
		if !leads() {
			t.Fatalf("%s does not lead", oldest.Name)
		}
		full.Store(true)
		m.await("another node leads", func() bool { return !leads() })
		m.Net.Reset(oldest.Addr.Addr()) // members exchange their ages on reconnect
		for range 30 {
			simulate.Pass(time.Second)
			if leads() {
				t.Fatalf("%s leads again", oldest.Name)
			}
		}
		m.put(rest[0], "written", "meanwhile")
		full.Store(false)
		m.await("all nodes share one term again", func() bool { return m.united(m.Nodes) })
		if leads() {
			t.Errorf("%s leads in the end", oldest.Name)
		}
	})
}

// TestFollowersDiskFills checks that the leader continues alone if the only other member is alive
// and answers but can no longer replicate.
func TestFollowersDiskFills(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var full atomic.Bool
		m := newMachines(t, 2, 1, func(cfg *store.Config) {
			if cfg.Fingerprint == "n2" {
				cfg.FS, cfg.MinFreeBytes = diskWithRoom{cfg.FS, &full}, 1<<20
			}
		})
		simulate.Pass(10 * time.Second)
		full.Store(true)
		for i, limit := range []time.Duration{10 * time.Second, time.Second} {
			began := time.Now()
			m.put(m.Nodes[0], "written", fmt.Sprint(i))
			if took := time.Since(began); took > limit {
				t.Fatalf("write %d took %v", i, took)
			}
		}
		full.Store(false)
		m.await("all nodes share one term again", func() bool { return m.united(m.Nodes) })
	})
}
