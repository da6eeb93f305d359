// Package merge does what merges need beyond the store. It tells the store how to merge the lists of
// custom kinds, reports conflicts as Events, deletes objects whose namespace or kind was deleted on
// the other side, and replaces a pod range that both sides gave away.
//
// Each method of [Leader] blocks until its context ends, and starts no goroutines.
package merge

import (
	"log/slog"

	"github.com/mootkube/moot/gossip/store"
)

// Leader has the tasks that a node runs only while it leads.
type Leader struct {
	Store *store.Store
	Leads func() bool
	// Subscribe returns a channel that signals changes of the members.
	Subscribe func() (changed <-chan struct{}, cancel func())
	Log       *slog.Logger
}
