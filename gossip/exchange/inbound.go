package exchange

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/mootkube/moot/gossip/crdt"
	"github.com/mootkube/moot/gossip/wake"
	"github.com/mootkube/moot/gossip/wire"
)

const (
	ackDelay    = RelayDelay / 3   // early enough that the peer does not relay changes that came from elsewhere
	bulkChanges = 1000             // a larger catch-up uses one peer at a time
	bulkSilence = 10 * time.Second // after this time without changes, the next catch-up may start too
	applyBytes  = 4 << 20
)

// ErrCopied ends a stream because this node gets the peer's changes through the shared history.
var ErrCopied = errors.New("changes come through the shared history")

// ApplyError means that this node did not apply a change, through no fault of the peer.
type ApplyError struct{ Err error }

func (e *ApplyError) Error() string { return e.Err.Error() }
func (e *ApplyError) Unwrap() error { return e.Err }

// Inbound is the end of a stream that receives a peer's changes.
type Inbound struct {
	x       *Exchange
	peer    Peer
	queue   *batchQueue
	applied wake.Signal // fires when there is something to acknowledge

	reported crdt.Vector // the version vector last reported to the peer
	last     ack         // the last ack sent, without its version vector

	mu      sync.Mutex
	batches uint64 // batches that are on disk here
	upTo    int64  // newest revision of the peer that is on disk here
}

// Inbound returns the receiving end of a stream with a peer.
func (x *Exchange) Inbound(p Peer) *Inbound {
	return &Inbound{x: x, peer: p, queue: newBatchQueue(windowBytes), applied: wake.New()}
}

// Run applies the peer's changes until ctx ends, the stream fails or this node stops merging from
// the peer. goal is the peer's version vector at the start of the stream.
func (in *Inbound) Run(ctx context.Context, goal crdt.Vector) error {
	defer in.queue.close()
	done, err := in.begin(ctx, goal)
	if err != nil {
		return err
	}
	defer done()
	g, ctx := errgroup.WithContext(ctx)
	stop := context.AfterFunc(ctx, in.queue.close)
	defer stop()
	g.Go(func() error { return in.sendAcks(ctx) })
	g.Go(func() error { return in.untilCopied(ctx) })
	g.Go(func() error { return in.apply(ctx, goal, done) })
	return g.Wait()
}

// Receive handles a message from the peer. It blocks while the queue is full.
func (in *Inbound) Receive(ctx context.Context, k wire.Kind, body []byte) error {
	if k != msgRecords && k != msgAnnounce {
		return fmt.Errorf("%w: unexpected message %d", wire.ErrMalformed, k)
	}
	batch, err := decodeRecords(k, body)
	if err != nil {
		return err
	}
	in.peer.Link.Pause(true)
	defer in.peer.Link.Pause(false)
	return in.queue.put(ctx, batch, len(body))
}

// begin waits until this node merges from the peer, and then tells the peer where to start. If many
// changes are missing, it first waits until no other stream is catching up, so that they are
// transferred only once. Call done when this stream has caught up or is stalled.
func (in *Inbound) begin(ctx context.Context, goal crdt.Vector) (done func(), err error) {
	for {
		takes, changed := in.x.members.MergesFrom(in.peer.Name)
		if takes {
			break
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
	done = func() {}
	if Distance(in.x.store.Vector(), goal) > bulkChanges {
		select {
		case in.x.bulk <- struct{}{}:
			done = sync.OnceFunc(func() { <-in.x.bulk })
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
	if err := in.acknowledge(); err != nil {
		done()
		return nil, err
	}
	return done, nil
}

// untilCopied ends the stream when this node stops merging from the peer. The next stream then only
// shows whether the peer is alive.
func (in *Inbound) untilCopied(ctx context.Context) error {
	for {
		takes, changed := in.x.members.MergesFrom(in.peer.Name)
		if !takes {
			return &ApplyError{ErrCopied}
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// apply applies the queued batches, several at a time.
func (in *Inbound) apply(ctx context.Context, goal crdt.Vector, done func()) error {
	x := in.x
	stuck := time.AfterFunc(bulkSilence, done)
	defer stuck.Stop()
	stale := true // the peer's status is checked before each write until it is not stale
	for {
		batches, err := in.queue.take(ctx, applyBytes)
		if err != nil {
			return err
		}
		if stale {
			if stale, err = x.members.Stale(ctx, in.peer.Name); err != nil {
				return err
			}
		}
		write := write{}
		for _, p := range batches {
			if len(p.Large) > 0 {
				if err := in.fetch(ctx, p, &write); err != nil {
					return err
				}
			}
			write.add(p)
		}
		if stale {
			err = x.store.ApplyStale(ctx, write.records, write.upTo, in.peer.Origin)
		} else {
			err = x.store.Apply(ctx, write.records, write.upTo)
		}
		x.reservations.release(write.reserved)
		if err != nil {
			return &ApplyError{fmt.Errorf("apply changes from %s: %w", in.peer.Name, err)}
		}
		in.peer.Link.Learn(write.upTo)
		in.peer.Link.Applied(write.batches)
		in.mu.Lock()
		in.batches += write.batches
		in.upTo = max(in.upTo, write.revision)
		in.mu.Unlock()
		x.Advanced.Fire()
		in.applied.Fire()
		stuck.Reset(bulkSilence)
		if goal != nil && x.store.Vector().Includes(goal) {
			goal = nil
			done()
		}
	}
}

// write collects the batches that are applied in one store write.
type write struct {
	records  []*crdt.Record
	upTo     crdt.Vector
	revision int64
	batches  uint64
	reserved []crdt.Dot
}

func (b *write) add(p *records) {
	b.batches++
	for _, r := range p.Records {
		if r != nil {
			b.records = append(b.records, r)
		}
	}
	if !p.Last {
		return
	}
	if p.Vector != nil {
		if b.upTo == nil {
			b.upTo = make(crdt.Vector, len(p.Vector))
		}
		b.upTo.Join(p.Vector)
	}
	b.revision = max(b.revision, p.Revision)
}

// sendAcks acknowledges changes that are on disk here. Changes from this stream are acknowledged
// immediately, others after ackDelay.
func (in *Inbound) sendAcks(ctx context.Context) error {
	advanced, cancel := in.x.Advanced.Add()
	defer cancel()
	for {
		select {
		case <-in.applied:
		case <-ctx.Done():
			return nil
		case <-advanced:
			select { // more changes are likely to follow
			case <-in.applied:
			case <-ctx.Done():
				return nil
			case <-time.After(ackDelay):
			}
		}
		if err := in.acknowledge(); err != nil {
			return err
		}
	}
}

// acknowledge sends the newest revision of the peer that is on disk here, and the entries of the
// version vector that changed since the last ack. It sends nothing if nothing changed.
func (in *Inbound) acknowledge() error {
	in.mu.Lock()
	m := ack{Batches: in.batches, Revision: in.upTo}
	in.mu.Unlock()
	newer := Newer(in.reported, in.x.store.Vector())
	if in.reported != nil && len(newer) == 0 && m.Batches == in.last.Batches && m.Revision == in.last.Revision {
		return nil
	}
	in.last = m
	if in.reported == nil {
		in.reported = crdt.Vector{}
	}
	in.reported.Join(newer)
	m.Vector = newer
	return in.peer.Send(wire.Message(msgAck, m.append))
}
