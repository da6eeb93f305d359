package store

import (
	"sync"
	"time"

	"github.com/mootkube/moot/gossip/crdt"
)

const (
	// recentIdleAfter is the time without changes after which most recent ones are dropped.
	recentIdleAfter = 30 * time.Second
	// recentIdleBytes is how much stays then.
	recentIdleBytes = 1 << 20
)

// recentChanges keeps the newest durable changes in memory: all that are not on disk yet, and as many
// earlier ones as fit.
type recentChanges struct {
	limit int64

	mu      sync.RWMutex
	records map[int64]*crdt.Record
	order   []int64 // revisions held, oldest first
	bytes   int64

	durable int64       // argument of the last shrink
	added   bool        // since the last shrink
	idle    *time.Timer // calls expire
}

func newRecent(limit int64) *recentChanges {
	return &recentChanges{limit: limit, records: make(map[int64]*crdt.Record)}
}

func recordBytes(r *crdt.Record) int64 { return int64(len(r.Key)+len(r.Value)) + 256 }

func (c *recentChanges) add(r *crdt.Record) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if old := c.records[int64(r.Mod)]; old != nil {
		c.bytes -= recordBytes(old) // received again from another replica
	} else {
		c.order = append(c.order, int64(r.Mod))
	}
	c.added = true
	c.records[int64(r.Mod)] = r
	c.bytes += recordBytes(r)
}

func (c *recentChanges) get(rev int64) *crdt.Record {
	c.mu.RLock()
	defer c.mu.RUnlock()
	return c.records[rev]
}

// fill sets the values that are in memory and returns the indexes of the others.
func (c *recentChanges) fill(kvs []KeyValue, found []selected) (absent []int) {
	c.mu.RLock()
	defer c.mu.RUnlock()
	for i, f := range found {
		r := f.ver.rec
		if r == nil {
			r = c.records[f.ver.rev]
		}
		if r == nil {
			absent = append(absent, i)
			continue
		}
		kvs[i].Value = r.Value
	}
	return absent
}

// shrink drops the oldest changes while the limit is exceeded. It keeps all changes after durable,
// the last revision known to be on disk.
func (c *recentChanges) shrink(durable int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.durable = durable
	c.dropLocked(c.limit)
	if c.added && c.bytes > recentIdleBytes {
		if c.idle == nil {
			c.idle = time.AfterFunc(recentIdleAfter, c.expire)
		}
		c.idle.Reset(recentIdleAfter)
	}
	c.added = false
}

// expire frees memory on an idle node.
func (c *recentChanges) expire() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.added {
		c.dropLocked(recentIdleBytes)
	}
}

func (c *recentChanges) dropLocked(limit int64) {
	n := 0
	for n < len(c.order) && c.bytes > limit && c.order[n] <= c.durable {
		rev := c.order[n]
		c.bytes -= recordBytes(c.records[rev])
		delete(c.records, rev)
		n++
	}
	c.order = c.order[n:]
}
