package exchange

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/mootkube/moot/gossip/crdt"
	"github.com/mootkube/moot/gossip/store"
	"github.com/mootkube/moot/gossip/wake"
	"github.com/mootkube/moot/gossip/wire"
)

const (
	windowBytes = 8 << 20 // limit of unacknowledged bytes
	batchBytes  = 512 << 10
	// RelayDelay is how long this node waits before it forwards a change from another origin. The
	// peer usually gets the change directly within that time.
	RelayDelay = 25 * time.Millisecond
)

// Outbound is the end of a stream that sends this node's changes to a peer.
type Outbound struct {
	x      *Exchange
	peer   Peer
	merged func() bool
	delay  func(crdt.Origin) time.Duration

	started  bool // used only by the caller of Receive
	start    chan crdt.Vector
	open     chan struct{} // closed once tail is set
	accepted atomic.Bool
	tail     Tail
	reported crdt.Vector // the version vector last sent to the peer

	window sendWindow
	pulls  chan pull
}

// Outbound returns the sending end of a stream with a peer. merged reports whether this node is
// going to adopt the peer's history. delay returns how long to hold back a change of an origin, so
// that the peer can get it elsewhere.
func (x *Exchange) Outbound(p Peer, merged func() bool, delay func(crdt.Origin) time.Duration) *Outbound {
	return &Outbound{
		x: x, peer: p, merged: merged, delay: delay, start: make(chan crdt.Vector, 1), open: make(chan struct{}),
		window: sendWindow{room: wake.New()}, pulls: make(chan pull, 1),
	}
}

// Accepted reports whether this node has started to send changes to the peer.
func (out *Outbound) Accepted() bool { return out.accepted.Load() }

// Run waits for the peer's first ack and then sends the changes that it lacks, until ctx ends or
// the stream fails. It returns [store.ErrForgotten] if the peer lacks deletes whose tombstones are
// gone.
func (out *Outbound) Run(ctx context.Context) error {
	var from crdt.Vector
	select {
	case from = <-out.start:
	case <-ctx.Done():
		return nil
	}
	var err error
	if out.tail, err = out.x.store.Tail(ctx, from, out.merged(), out.delay); err != nil {
		return err
	}
	defer out.tail.Close()
	defer out.x.Acks.attach(out.peer.Name)()
	out.accepted.Store(true)
	close(out.open)
	for {
		frame, err := out.tail.Next(ctx)
		if err != nil {
			return fmt.Errorf("read tail: %w", err)
		}
		if err := out.sendFrame(ctx, frame); err != nil {
			return err
		}
	}
}

// Receive handles a message from the peer.
func (out *Outbound) Receive(ctx context.Context, k wire.Kind, body []byte) error {
	switch k {
	case msgAck:
		m, err := decodeAck(body)
		if err != nil {
			return err
		}
		return out.acked(ctx, m)
	case msgPull:
		m, err := decodePull(body)
		if err != nil {
			return err
		}
		select {
		case out.pulls <- m:
		case <-ctx.Done():
		}
		return nil
	}
	return fmt.Errorf("%w: unexpected message %d", wire.ErrMalformed, k)
}

// acked handles an ack. The first one sets the starting point.
func (out *Outbound) acked(ctx context.Context, m ack) error {
	out.peer.Link.Learn(m.Vector)
	if !out.started {
		out.started = true
		out.start <- m.Vector
		return nil
	}
	select {
	case <-out.open:
	case <-ctx.Done():
		return nil
	}
	out.tail.Acked(m.Vector)
	out.window.ack(m.Batches)
	out.x.Acks.ack(out.peer.Name, m.Revision)
	return nil
}

// sendFrame sends a frame in batches, as the send window allows.
func (out *Outbound) sendFrame(ctx context.Context, frame store.Frame) error {
	rest := frame.Records
	if len(rest) > 0 {
		out.x.Advanced.Fire() // report this node's own changes to peers, so that they do not send them back
	}
	for {
		n, size := 0, 0
		for n < len(rest) && (n == 0 || size < batchBytes) && n < maxRecords {
			size += recordBytes(rest[n])
			n++
		}
		p := records{Records: rest[:n], Last: n == len(rest)}
		rest = rest[n:]
		if p.Last {
			p.Revision = frame.Revision
			p.Vector = Newer(out.reported, frame.Vector)
			if out.reported == nil {
				out.reported = crdt.Vector{}
			}
			out.reported.Join(p.Vector)
		}
		if err := out.sendBatch(ctx, &p, frame.PartialSnapshot); err != nil || p.Last {
			return err
		}
	}
}

// recordBytes estimates the encoded size of a record.
func recordBytes(r *crdt.Record) int { return len(r.Key) + len(r.Value) + len(r.Meta) + 64 }

func (out *Outbound) sendBatch(ctx context.Context, p *records, snapshot bool) error {
	var withheld []*crdt.Record
	if !snapshot {
		withheld = p.withhold(out.x.store.Origin())
	}
	err := out.sendRecords(p, func(size int) error { return out.window.acquire(ctx, size) })
	if err != nil {
		return err
	}
	if len(withheld) == 0 {
		return nil
	}
	return out.answerPull(ctx, p.Large, withheld)
}

// buffers pools the buffers for encoding batches. Very large buffers are not kept.
var buffers = sync.Pool{New: func() any { return new([]byte) }}

// sendRecords encodes p, calls admit with its size, and sends it if admit succeeds.
func (out *Outbound) sendRecords(p *records, admit func(size int) error) error {
	buffer := buffers.Get().(*[]byte)
	b := p.append((*buffer)[:0])
	if cap(b) <= 2*batchBytes {
		*buffer = b
		defer buffers.Put(buffer)
	}
	if err := admit(len(b)); err != nil {
		return err
	}
	return out.peer.Send(b)
}
