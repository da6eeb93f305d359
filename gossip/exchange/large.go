package exchange

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"sync"
	"time"

	"github.com/mootkube/moot/gossip/crdt"
	"github.com/mootkube/moot/gossip/wire"
)

// A large value from another origin is announced before it is sent, because the peer may already
// have it or be fetching it elsewhere. The peer pulls the values that it wants. The stream
// continues only after that, which preserves the order.
const (
	largeBytes     = 16 << 10
	reservationTTL = 2 * time.Second
	pullTimeout    = 20 * time.Second
)

// withhold replaces the large records in p by announcements and returns them. A joined record is
// never announced, because its dot does not describe all of its content.
func (p *records) withhold(own crdt.Origin) []*crdt.Record {
	var out []*crdt.Record
	for i, r := range p.Records {
		if recordBytes(r) < largeBytes || r.Dot.Origin == own || r.Joined() {
			continue
		}
		if out == nil {
			p.Records = append([]*crdt.Record(nil), p.Records...) // the slice belongs to the tail
		}
		out = append(out, r)
		p.Large = append(p.Large, large{Index: i, Dot: r.Dot})
		p.Records[i] = nil
	}
	return out
}

// answerPull waits for the peer to say which announced records it wants, and
// sends them.
func (out *Outbound) answerPull(ctx context.Context, announced []large, withheld []*crdt.Record) error {
	timeout := time.NewTimer(pullTimeout)
	defer timeout.Stop()
	var m pull
	select {
	case m = <-out.pulls:
	case <-timeout.C:
		return errors.New("timed out waiting for the peer to request large values")
	case <-ctx.Done():
		return ctx.Err()
	}
	if len(m.Want) == 0 {
		return nil
	}
	byIndex := make(map[int]*crdt.Record, len(announced))
	for i, l := range announced {
		byIndex[l.Index] = withheld[i]
	}
	var p records
	for _, i := range m.Want {
		r, ok := byIndex[i]
		if !ok {
			return fmt.Errorf("%w: pull of a record that was not announced", wire.ErrMalformed)
		}
		delete(byIndex, i)
		p.Records = append(p.Records, r)
	}
	return out.sendRecords(&p, func(size int) error {
		out.window.force(size)
		return nil
	})
}

// fetch gets the announced records of p that this node lacks.
func (in *Inbound) fetch(ctx context.Context, p *records, b *write) error {
	var want []int
	for _, l := range p.Large {
		// A stream that already has reservations must not wait for another one. Otherwise two
		// streams could deadlock.
		mine, err := in.x.reserve(ctx, l.Dot, len(b.reserved) == 0)
		if err != nil {
			return err
		}
		if mine {
			want = append(want, l.Index)
			b.reserved = append(b.reserved, l.Dot)
		}
	}
	m := pull{Want: want}
	if err := in.peer.Send(wire.Message(msgPull, m.append)); err != nil || len(want) == 0 {
		return err
	}
	batches, err := in.queue.take(ctx, 1)
	if err != nil {
		return err
	}
	answer := batches[0]
	if len(answer.Records) != len(want) || answer.Last || len(answer.Large) > 0 {
		return fmt.Errorf("%w: invalid answer to a pull", wire.ErrMalformed)
	}
	for i, at := range want {
		p.Records[at] = answer.Records[i]
	}
	b.batches++
	return nil
}

// reserve reports whether the caller should fetch the change d. If another stream is fetching it
// and wait is true, reserve waits for the outcome.
func (x *Exchange) reserve(ctx context.Context, d crdt.Dot, wait bool) (bool, error) {
	advanced, cancel := x.Advanced.Add()
	defer cancel()
	for {
		if x.store.Vector().Covers(d) {
			return false, nil
		}
		now := time.Now()
		until, taken := x.reservations.take(d, now)
		if taken || !wait {
			return true, nil
		}
		timer := time.NewTimer(until.Sub(now))
		select {
		case <-advanced:
		case <-timer.C:
		case <-ctx.Done():
		}
		timer.Stop()
		if err := ctx.Err(); err != nil {
			return false, err
		}
	}
}

// reservations tracks the large changes that are being fetched, so that each is fetched only once.
// A reservation expires, in case its stream is stuck.
type reservations struct {
	mu      sync.Mutex
	expires map[crdt.Dot]time.Time
}

func (c *reservations) take(d crdt.Dot, now time.Time) (until time.Time, taken bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if until, ok := c.expires[d]; ok && now.Before(until) {
		return until, false
	}
	if c.expires == nil {
		c.expires = make(map[crdt.Dot]time.Time)
	}
	maps.DeleteFunc(c.expires, func(_ crdt.Dot, until time.Time) bool { return !now.Before(until) })
	c.expires[d] = now.Add(reservationTTL)
	return now, true
}

func (c *reservations) release(dots []crdt.Dot) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, d := range dots {
		delete(c.expires, d)
	}
}
