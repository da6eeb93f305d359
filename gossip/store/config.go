package store

import (
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/mootkube/moot/gossip/crdt"
)

// Config configures a [Store]. Start from [DefaultConfig].
type Config struct {
	// Dir holds the store's files. It is created if it does not exist.
	Dir string
	// Node is the node number that is part of every revision.
	Node crdt.NodeNumber
	// Now reads the wall clock.
	Now func() time.Time
	// Log receives messages for the operator.
	Log *slog.Logger
	// FS is the file system Dir is on.
	FS vfs.FS

	// MaxRequestBytes bounds the keys and values of one transaction.
	MaxRequestBytes int
	// QueueLength bounds the writes waiting for the committer. Callers beyond
	// it wait.
	QueueLength int
	// BatchBytes ends a commit batch once its changes reach it.
	BatchBytes int

	// HistoryEntries and HistoryBytes limit the retained history, which serves reads and watches at
	// old revisions. HistoryMemory limits the bytes of its memory-only changes. Above any of these
	// limits the oldest changes are compacted.
	HistoryEntries int
	HistoryBytes   int64
	HistoryMemory  int64
	// EventBytes limits the keys and values of Events, which are memory-only. Above it the oldest
	// are deleted.
	EventBytes int64
	// RecentBytes bounds the newest changes kept in memory for watchers and
	// reads.
	RecentBytes int64
	// ReadBytes bounds the values kept in memory for a few seconds after they were read
	// from the log.
	ReadBytes int64
	// WatchEvents and WatchBytes bound the changes waiting in memory for one
	// watcher. Beyond either it reads history from disk.
	WatchEvents int
	WatchBytes  int

	// CacheBytes is the block cache, MemTableBytes the size at which the log
	// moves from memory and its journal into a table.
	CacheBytes    int64
	MemTableBytes int

	// MinFreeBytes is the free disk space that a write requires. BallastBytes is the size of a file
	// that is deleted to free space if the disk fills up anyway.
	MinFreeBytes int64
	BallastBytes int64

	// RevisionReserve is how far ahead of use revisions are reserved on disk.
	RevisionReserve time.Duration
	// Boot identifies the machine's current boot, and Uptime returns the monotonic time since that
	// boot. After a process crash they limit how many reserved revisions can have been used. An
	// empty Boot means unknown.
	Boot   string
	Uptime func() time.Duration

	// Schema says how the lists in an object are merged. It may be nil.
	Schema crdt.Schema
	// DelayReply, if set, delays the reply to a local replicated write until peers have it. It is called
	// with the store's revision once the write is durable and visible. The writer gets its reply
	// when release is called, which may happen at once, later or never; closing the store replies
	// to all waiting writers. DelayReply must not block. It is not used once the replica has a shared
	// history.
	DelayReply func(rev int64, release func())
	// MaxDrift is how far a peer's timestamp may be ahead of Now. If Now is behind the newest
	// change that the store had when it was opened, that change is the reference instead. After a
	// change from the future, this node's timestamps are also ahead until Now catches up.
	MaxDrift time.Duration
	// TombstoneKeep limits how long a tombstone is kept for peers that have not seen the delete.
	TombstoneKeep time.Duration
	// Fingerprint distinguishes this directory from a copy. If it has changed since the last start,
	// the store takes a new origin. If it is empty, it is derived from the machine's identity and
	// the files' inodes.
	Fingerprint string
	// RunFile is a path outside Dir that a reboot clears, or empty. Each start and stop writes the
	// same random ID to this file and to the log. If the two differ at a start, the disk may have
	// been restored, and peers may have changes that it has lost. The store then takes a new origin
	// before its first local change, unless [Store.KeepOrigin] is called first.
	RunFile string
}

// MaxRequestBytes is the default limit of a request's size. etcd accepts 1.5 MiB of protocol
// buffers. This store holds JSON, in which the same object is larger: a <, an & or a control
// character in a string takes six bytes.
const MaxRequestBytes = 10 << 20

// DefaultConfig returns the configuration of a store in dir.
func DefaultConfig(dir string) Config {
	boot, uptime := machineUptime()
	return Config{
		Dir:             dir,
		Now:             time.Now,
		Log:             slog.New(slog.DiscardHandler),
		FS:              vfs.Default,
		MaxRequestBytes: MaxRequestBytes,
		QueueLength:     1024,
		BatchBytes:      1 << 20,
		HistoryEntries:  50_000,
		HistoryBytes:    128 << 20,
		HistoryMemory:   16 << 20,
		EventBytes:      32 << 20,
		RecentBytes:     16 << 20,
		ReadBytes:       48 << 20,
		WatchEvents:     1000,
		WatchBytes:      1 << 20,
		CacheBytes:      4 << 20,
		MemTableBytes:   4 << 20,
		MinFreeBytes:    32 << 20,
		BallastBytes:    16 << 20,
		RevisionReserve: time.Hour,
		Boot:            boot,
		Uptime:          uptime,
		MaxDrift:        24 * time.Hour, // more than any time zone mistake
		TombstoneKeep:   24 * time.Hour,
	}
}

// Validate returns the first error in the configuration.
func (c Config) Validate() error {
	switch {
	case c.Dir == "":
		return errors.New("validate store config: no directory")
	case c.Now == nil || c.Log == nil || c.FS == nil:
		return errors.New("validate store config: no clock, logger or file system")
	case c.Boot != "" && c.Uptime == nil:
		return errors.New("validate store config: Boot is set without Uptime")
	case c.RevisionReserve < aheadReserve:
		return fmt.Errorf("validate store config: revision reserve %v is below %v", c.RevisionReserve, aheadReserve)
	case c.MaxDrift <= 0 || c.TombstoneKeep <= 0:
		return errors.New("validate store config: MaxDrift and TombstoneKeep must be positive")
	case c.MinFreeBytes < 0 || c.BallastBytes < 0 || c.CacheBytes < 0:
		return errors.New("validate store config: a size is negative")
	}
	for name, n := range map[string]int64{
		"request bytes": int64(c.MaxRequestBytes), "queue length": int64(c.QueueLength),
		"batch bytes": int64(c.BatchBytes), "history entries": int64(c.HistoryEntries),
		"history bytes": c.HistoryBytes, "history memory": c.HistoryMemory, "event bytes": c.EventBytes, "recent bytes": c.RecentBytes, "read bytes": c.ReadBytes,
		"watch events": int64(c.WatchEvents), "watch bytes": int64(c.WatchBytes),
		"memtable bytes": int64(c.MemTableBytes),
	} {
		if n <= 0 {
			return fmt.Errorf("validate store config: %s is %d", name, n)
		}
	}
	if c.MaxRequestBytes > crdt.MaxValueBytes {
		return fmt.Errorf("validate store config: request bytes %d is above %d", c.MaxRequestBytes, crdt.MaxValueBytes)
	}
	return nil
}

func (c *Config) uptime() time.Duration {
	if c.Boot == "" {
		return 0
	}
	return c.Uptime()
}
