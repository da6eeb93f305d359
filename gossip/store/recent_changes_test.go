package store

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/mootkube/moot/gossip/crdt"
)

func TestIdleStoreDropsRecentChangesThatAreOnDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newRecent(16 << 20)
		for rev := range 4 {
			c.add(&crdt.Record{Mod: crdt.Revision(rev + 1), Value: make([]byte, recentIdleBytes)})
		}
		c.shrink(2)
		<-time.After(recentIdleAfter - time.Second)
		if c.get(1) == nil {
			t.Error("a change was dropped early")
		}
		c.shrink(2) // a batch without durable changes does not count as work
		<-time.After(2 * time.Second)
		for rev, want := range map[int64]bool{1: false, 2: false, 3: true, 4: true} {
			if got := c.get(rev) != nil; got != want {
				t.Errorf("revision %d in memory: %v, want %v", rev, got, want)
			}
		}
	})
}
