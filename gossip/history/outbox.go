package history

import (
	"context"
	"net"
	"sync"
	"time"

	"github.com/mootkube/moot/gossip/wake"
	"github.com/mootkube/moot/gossip/wire"
)

// outboxBytes limits the queued bytes of one stream. At the limit, send blocks.
const outboxBytes = 8 << 20

// outbox writes the messages of several goroutines to one stream. Messages that are queued during a
// write go out together in the next write.
type outbox struct {
	conn   net.Conn
	filled wake.Signal
	room   wake.Signal

	writing chan struct{} // lock held during a write
	spare   []byte        // a reusable buffer; guarded by writing

	mu   sync.Mutex
	next []byte
}

func newOutbox(conn net.Conn) *outbox {
	return &outbox{conn: conn, writing: make(chan struct{}, 1), filled: wake.New(), room: wake.New()}
}

// send queues a message, waiting for room.
func (o *outbox) send(ctx context.Context, k wire.Kind, m encoder) error {
	for {
		o.mu.Lock()
		if len(o.next) < outboxBytes {
			at := len(o.next)
			o.next = wire.End(m.append(wire.Begin(o.next, k)), at)
			more := len(o.next) < outboxBytes
			o.mu.Unlock()
			o.filled.Fire()
			if more {
				o.room.Fire()
			}
			return nil
		}
		o.mu.Unlock()
		select {
		case <-o.room:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// run writes queued messages until ctx ends or the stream fails.
func (o *outbox) run(ctx context.Context) error {
	for {
		select {
		case <-o.filled:
		case <-ctx.Done():
			return ctx.Err()
		}
		if err := o.flush(); err != nil {
			return err
		}
	}
}

// flush writes the queued messages.
func (o *outbox) flush() error {
	o.writing <- struct{}{}
	defer func() { <-o.writing }()
	o.mu.Lock()
	b := o.next
	o.next = o.spare[:0]
	o.mu.Unlock()
	o.room.Fire()
	if o.spare = b; cap(b) > 1<<20 {
		o.spare = nil
	}
	_, err := (&wire.Conn{Conn: o.conn, Stuck: sendTimeout}).Write(b)
	return err
}

// finish writes a final refusal, unless another write is in progress.
func (o *outbox) finish(m *refusal) error {
	select {
	case o.writing <- struct{}{}:
		defer func() { <-o.writing }()
	default:
		return nil
	}
	if err := o.conn.SetWriteDeadline(time.Now().Add(100 * time.Millisecond)); err != nil {
		return err
	}
	_, err := o.conn.Write(wire.End(m.append(wire.Begin(nil, msgRefuse)), 0))
	return err
}
