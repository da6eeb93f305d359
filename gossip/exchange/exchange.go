// Package exchange replicates changes between members that do not share one history: the sides of a
// partition that has healed, and members whose version predates the shared history. Each replica
// merges the changes that it receives.
//
// # Data flow
//
// Package gossip opens a stream between every two members. The receiver ([Inbound]) sends its
// version vector. The sender ([Outbound]) sends the missing changes in the order in which it
// applied them, and then keeps sending new ones. The receiver acknowledges changes once they are on
// its disk. If members assign their own revisions, the first acknowledgement from a peer releases
// the write that waits for it ([Acks]).
//
// A large value that came from a third member is announced first. It is sent only if the receiver
// is not already getting it from someone else.
//
// # Goroutines
//
// [Inbound.Run] and [Outbound.Run] own the goroutines of one stream. [Acks.Run] releases writes
// that no peer acknowledges in time.
package exchange

import (
	"context"
	"time"

	"github.com/mootkube/moot/gossip/crdt"
	"github.com/mootkube/moot/gossip/store"
	"github.com/mootkube/moot/gossip/wake"
)

// Replica is the local store, which provides and applies changes.
type Replica interface {
	// Origin returns the origin of this replica's durable changes.
	Origin() crdt.Origin
	// Vector returns the version vector of the applied changes. Do not modify it.
	Vector() crdt.Vector
	// Apply applies a peer's changes in order and joins upTo, if it is not nil, into the version
	// vector. The changes are durable when it returns.
	Apply(ctx context.Context, records []*crdt.Record, upTo crdt.Vector) error
	// ApplyStale is like Apply, but treats the changes of one origin as stale. See [Members].
	ApplyStale(ctx context.Context, records []*crdt.Record, upTo crdt.Vector, of crdt.Origin) error
	// Tail streams the changes that have lacks, in this replica's order, and then new changes.
	// delay returns how long to hold back a change of an origin, so that the peer can get it
	// elsewhere. Tail returns [store.ErrForgotten] if have lacks deletes that this replica has
	// forgotten, unless merged is set: see [store.Store.TailToMerge].
	Tail(ctx context.Context, have crdt.Vector, merged bool, delay func(crdt.Origin) time.Duration) (Tail, error)
}

// Tail reads a replica's changes. All methods except Acked must be called from one goroutine.
type Tail interface {
	// Next waits for the next frame. Its records are shared: do not change them.
	Next(ctx context.Context) (store.Frame, error)
	// Acked reports the peer's version vector, so that those changes are not sent.
	Acked(crdt.Vector)
	Close()
}

// Members decides from which members this node merges changes.
type Members interface {
	// MergesFrom reports whether this node merges the changes of a member. The channel is closed when
	// the answer may have changed.
	MergesFrom(name string) (bool, <-chan struct{})
	// Stale reports whether a newer term has replaced the member's term without that member. If so,
	// any of the member's own writes that this node lacks were never confirmed to a client.
	Stale(ctx context.Context, name string) (bool, error)
}

// Exchange is the state that all streams of this node share.
type Exchange struct {
	Acks     *Acks
	Advanced wake.All // fires when changes were applied or sent

	store        Replica
	members      Members
	reservations reservations
	bulk         chan struct{} // semaphore: only one stream at a time does a large catch-up
}

// New returns an Exchange for a replica. wait limits how long a write waits for a peer.
func New(r Replica, members Members, wait time.Duration) *Exchange {
	return &Exchange{Acks: newAcks(wait), store: r, members: members, bulk: make(chan struct{}, 1)}
}

// Peer is the other end of a stream.
type Peer struct {
	Name   string
	Origin crdt.Origin // origin of the peer's own writes
	Link   Link
	// Send sends one message. It blocks on the network.
	Send func(message []byte) error
}

// Link receives progress reports about a peer.
type Link interface {
	// Learn records changes that the peer is known to have.
	Learn(crdt.Vector)
	// Applied counts batches of the peer's changes that were applied.
	Applied(batches uint64)
	// Pause reports that this node has stopped or resumed reading for a local reason.
	Pause(bool)
}

// Distance counts the changes that v includes and have does not.
func Distance(have, v crdt.Vector) uint64 {
	n := uint64(0)
	for o, seq := range v {
		if h := have[o]; seq > h {
			n += seq - h
		}
	}
	return n
}

// Newer returns the entries of v that are newer than those in known.
func Newer(known, v crdt.Vector) crdt.Vector {
	newer := crdt.Vector{}
	for o, seq := range v {
		if known[o] < seq {
			newer[o] = seq
		}
	}
	return newer
}
