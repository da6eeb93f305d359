package store

import (
	"sync"
	"time"
)

// cachedFor is the lifetime of one cache generation, so an unused value stays up to twice as long.
// It is short so that an idle node caches nothing.
const cachedFor = 4 * time.Second

// valueCache is a cache of values read from disk, keyed by revision. Clients often repeat a list at
// once, and finding a value on disk takes longer than sending it.
//
// There are two generations. A read moves its value to the newer one. The older one is dropped when
// the newer one is full, or after cachedFor.
type valueCache struct {
	limit int64

	mu    sync.Mutex
	newer map[int64][]byte
	older map[int64][]byte
	bytes int64 // size of the newer generation
	timer *time.Timer
}

// valueOverhead is the memory that a cache entry needs in addition to its bytes.
const valueOverhead = 64

// get returns a cached value, or false.
func (c *valueCache) get(rev int64) ([]byte, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.getLocked(rev)
}

func (c *valueCache) getLocked(rev int64) ([]byte, bool) {
	if value, ok := c.newer[rev]; ok {
		return value, true
	}
	value, ok := c.older[rev]
	if ok {
		delete(c.older, rev)
		c.addLocked(rev, value)
	}
	return value, ok
}

// fill sets kvs[i].Value for each cached index i in absent and returns the other indexes.
func (c *valueCache) fill(kvs []KeyValue, absent []int) []int {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.newer)+len(c.older) == 0 {
		return absent
	}
	rest := absent[:0]
	for _, i := range absent {
		value, ok := c.getLocked(kvs[i].ModRevision)
		if !ok {
			rest = append(rest, i)
		}
		kvs[i].Value = value
	}
	return rest
}

// add caches kvs[i].Value for each index i in read.
func (c *valueCache) add(kvs []KeyValue, read []int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, i := range read {
		c.addLocked(kvs[i].ModRevision, kvs[i].Value)
	}
}

func (c *valueCache) addLocked(rev int64, value []byte) {
	size := int64(len(value)) + valueOverhead
	if c.bytes+size > c.limit/2 {
		c.rotateLocked()
	}
	if size > c.limit/2 {
		return
	}
	if c.newer == nil {
		c.newer = make(map[int64][]byte)
	}
	if _, ok := c.newer[rev]; !ok {
		c.bytes += size
	}
	c.newer[rev] = value
	if c.timer == nil {
		c.timer = time.AfterFunc(cachedFor, c.expire)
	}
}

// rotateLocked starts a new generation.
func (c *valueCache) rotateLocked() { c.newer, c.older, c.bytes = nil, c.newer, 0 }

func (c *valueCache) expire() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.rotateLocked()
	if c.timer != nil && c.older != nil {
		c.timer.Reset(cachedFor)
	} else {
		c.timer = nil
	}
}

// clear empties the cache.
func (c *valueCache) clear() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.newer, c.older, c.bytes = nil, nil, 0
	if c.timer != nil {
		c.timer.Stop()
		c.timer = nil
	}
}
