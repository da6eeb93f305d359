package history

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/mootkube/moot/gossip/store"
)

// disk is a node's file system. It can be full, and it hangs while it is locked.
type disk struct {
	vfs.FS
	hangs sync.RWMutex
	full  atomic.Bool
}

func (d *disk) GetDiskUsage(string) (vfs.DiskUsage, error) {
	usage := vfs.DiskUsage{AvailBytes: 1 << 39, TotalBytes: 1 << 40, UsedBytes: 1 << 39}
	if d.full.Load() {
		usage.AvailBytes = 1000
	}
	return usage, nil
}

func (d *disk) Create(name string, c vfs.DiskWriteCategory) (vfs.File, error) {
	f, err := d.FS.Create(name, c)
	return &diskFile{f, d}, err
}

func (d *disk) ReuseForWrite(old, name string, c vfs.DiskWriteCategory) (vfs.File, error) {
	f, err := d.FS.ReuseForWrite(old, name, c)
	return &diskFile{f, d}, err
}

type diskFile struct {
	vfs.File
	disk *disk
}

func (f *diskFile) wait() {
	f.disk.hangs.RLock()
	defer f.disk.hangs.RUnlock()
}

func (f *diskFile) Sync() error {
	f.wait()
	return f.File.Sync()
}

func (f *diskFile) SyncData() error {
	f.wait()
	return f.File.SyncData()
}

func (f *diskFile) SyncTo(length int64) (bool, error) {
	f.wait()
	return f.File.SyncTo(length)
}

// onDisks starts nodes on disks that can fail, and returns the leader and another node.
func onDisks(t *testing.T, nodes int) (leader, other *node) {
	c := newCluster(t, nodes)
	for _, n := range c.nodes {
		n.disk = &disk{FS: n.fs}
	}
	c.start()
	c.awaitUnited("all nodes share one term")
	for _, n := range c.nodes {
		if n.name == n.h.status().Leader {
			leader = n
		} else {
			other = n
		}
	}
	return leader, other
}

// TestLeadersDiskIsFull checks that another member becomes leader, so that all can write.
func TestLeadersDiskIsFull(t *testing.T) {
	leader, other := onDisks(t, 3)
	leader.disk.full.Store(true)
	took := eventually(t, "a write succeeds", func() bool {
		_, err := other.put(t.Context(), "/k", "1")
		return err == nil
	})
	t.Logf("written after %v", took)
	leader.disk.full.Store(false)
	eventually(t, "all are members again", func() bool { return leader.c.united(leader.c.nodes...) })
}

// TestLeadersDiskHangs checks that the leader's writers get an error and another member leads.
func TestLeadersDiskHangs(t *testing.T) {
	leader, other := onDisks(t, 3)
	leader.disk.hangs.Lock()
	healed := sync.OnceFunc(leader.disk.hangs.Unlock)
	defer healed()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if _, err := other.put(ctx, "/k", "1"); !errors.Is(err, store.ErrUnknownOutcome) {
		t.Errorf("write in progress when the disk hung: %v", err)
	}
	if _, err := other.put(ctx, "/k", "2"); err != nil {
		t.Errorf("the next write: %v", err)
	}
	healed()
	eventually(t, "all are members again", func() bool { return leader.c.united(leader.c.nodes...) })
	if got := leader.get("/k"); got != "2" {
		t.Errorf("the node whose disk hung reads %s", got)
	}
}

// TestFollowersDiskHangs checks that the leader continues alone if the only other member answers
// but writes nothing to disk.
func TestFollowersDiskHangs(t *testing.T) {
	leader, other := onDisks(t, 2)
	other.disk.hangs.Lock()
	healed := sync.OnceFunc(other.disk.hangs.Unlock)
	defer healed()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if _, err := leader.put(ctx, "/k", "1"); err != nil {
		t.Errorf("write: %v", err)
	}
	healed()
	eventually(t, "all are members again", func() bool { return leader.c.united(leader.c.nodes...) })
}
