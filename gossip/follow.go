package gossip

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/mootkube/moot/gossip/exchange"
	"github.com/mootkube/moot/gossip/store"
	"github.com/mootkube/moot/gossip/wire"
)

const (
	retryFirst    = 50 * time.Millisecond
	retryLast     = time.Second
	openTimeout   = 5 * time.Second  // for the hello and its answer
	streamSilence = 5 * time.Second  // a stream is reopened after this much silence
	sendTimeout   = 15 * time.Second // for the peer to read a message
	probeEvery    = 2 * time.Second  // measures the peer's clock offset
)

// failure is a refusal that a peer sent, as an error.
type failure struct{ fail }

func (f *failure) Error() string { return f.Text }

// follow keeps a stream to a peer open until ctx ends. The stream shows whether the peer is alive,
// and carries its changes if the two share no history.
func (a *Agent) follow(ctx context.Context, r *running, l *link) {
	delay, logged := retryFirst, false
	for {
		started := time.Now()
		err := a.followOnce(ctx, r, l)
		if ctx.Err() != nil {
			l.down(nil, true)
			return
		}
		refusal, refused := errors.AsType[*failure](err)
		_, own := errors.AsType[*exchange.ApplyError](err)
		l.down(err, refused || own)
		if own && !logged && !errors.Is(err, exchange.ErrCopied) && !errors.Is(err, store.ErrFollower) {
			a.log.Warn("cannot apply a peer's changes", "peer", l.name, "err", err)
		}
		logged = own
		if refused && refusal.Code == failForgotten && l.markBehind() {
			a.log.Warn("cannot catch up with a member", "member", l.name, "err", ErrForgotten)
		}
		if time.Since(started) > 2*streamSilence {
			delay = retryFirst
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(delay/2 + rand.N(delay)):
		}
		delay = min(2*delay, retryLast)
	}
}

// followOnce opens one stream to a peer and runs it until it ends.
func (a *Agent) followOnce(ctx context.Context, r *running, l *link) error {
	to, ok := a.addressOf(l.name)
	if !ok {
		return errors.New("address is not known")
	}
	conn, in, greeting, err := a.open(ctx, r, to, l.name, modeTail, l.recordActivity)
	if err != nil {
		return err
	}
	defer conn.Close() //nolint:errcheck // the stream has ended
	l.Learn(greeting.Vector)
	a.stability.learn(greeting.Stable)
	l.up()
	f := &follower{agent: a, link: l, out: newSender(conn), in: in}
	f.inbound = a.exchange.Inbound(exchange.Peer{Name: l.name, Origin: greeting.Origin, Link: l, Send: f.out.send})
	g, ctx := errgroup.WithContext(ctx)
	stop := context.AfterFunc(ctx, func() { _ = conn.Close() })
	defer stop()
	g.Go(func() error { return f.read(ctx) })
	g.Go(func() error { return f.probe(ctx) })
	g.Go(func() error { return f.inbound.Run(ctx, greeting.Vector) })
	return g.Wait()
}

// open opens a stream to a member and exchanges greetings. It calls heard whenever data arrives.
func (a *Agent) open(ctx context.Context, r *running, to netip.AddrPort, name string, mode uint64, heard func()) (net.Conn, *bufio.Reader, welcome, error) {
	ctx, cancel := context.WithTimeout(ctx, openTimeout)
	defer cancel()
	dialCtx, cancelDial := context.WithTimeout(ctx, dialTimeout)
	defer cancelDial()
	conn, peer, err := r.port.Dial(dialCtx, to, name, ProtocolStore)
	if err != nil {
		return nil, nil, welcome{}, fmt.Errorf("dial %s: %w", to, err)
	}
	stop := context.AfterFunc(ctx, func() { _ = conn.Close() })
	in := bufio.NewReaderSize(&wire.Conn{Conn: conn, Silence: streamSilence, Heard: heard}, 64<<10)
	own, lead := a.seniority()
	w, err := greet(conn, in, hello{Mode: mode, Cluster: a.cfg.Cluster, Name: a.cfg.Name, Self: own, Lead: lead})
	if !stop() && err == nil {
		err = context.Cause(ctx)
	}
	if err != nil {
		_ = conn.Close()
		if refusal, ok := errors.AsType[*failure](err); ok && refusal.Code == failRemoved {
			a.stop(fmt.Errorf("%w, says %s", ErrRemoved, peer))
		}
		return nil, nil, welcome{}, err
	}
	a.handleGreeting(r, peer, w.Self, w.Lead)
	return conn, in, w, nil
}

func greet(conn net.Conn, in *bufio.Reader, h hello) (welcome, error) {
	if _, err := conn.Write(wire.Message(msgHello, h.append)); err != nil {
		return welcome{}, fmt.Errorf("greet: %w", err)
	}
	k, body, err := wire.Read(in, maxControl)
	if err != nil {
		return welcome{}, fmt.Errorf("read greeting: %w", err)
	}
	switch k {
	case msgWelcome:
		return decodeWelcome(body)
	case msgFail:
		return welcome{}, readFail(body)
	}
	return welcome{}, fmt.Errorf("%w: message %d instead of a welcome", wire.ErrMalformed, k)
}

func readFail(body []byte) error {
	f, err := decodeFail(body)
	if err != nil {
		return err
	}
	return &failure{f}
}

// sender lets several goroutines write messages to one stream. Its lock is a channel, so that a
// test's fake clock can advance while a writer waits for the network.
type sender struct {
	conn wire.Conn
	busy chan struct{}
}

func newSender(conn net.Conn) *sender {
	return &sender{conn: wire.Conn{Conn: conn, Stuck: sendTimeout}, busy: make(chan struct{}, 1)}
}

// send writes one message. It fails if the peer stops reading.
func (s *sender) send(message []byte) error {
	s.busy <- struct{}{}
	defer func() { <-s.busy }()
	if _, err := s.conn.Write(message); err != nil {
		return fmt.Errorf("send: %w", err)
	}
	return nil
}

// follower is the local end of a stream that this node opened.
type follower struct {
	agent   *Agent
	link    *link
	out     *sender
	in      *bufio.Reader
	inbound *exchange.Inbound
}

// read handles the peer's messages.
func (f *follower) read(ctx context.Context) error {
	for {
		k, body, err := wire.Read(f.in, wire.MaxMessage)
		if err != nil {
			return fmt.Errorf("read from %s: %w", f.link.name, err)
		}
		switch k {
		case msgBeat:
			b, err := decodeBeat(body)
			if err != nil {
				return err
			}
			f.beat(b)
		case msgFail:
			return readFail(body)
		default:
			if err := f.inbound.Receive(ctx, k, body); err != nil {
				return err
			}
		}
	}
}

// beat handles a heartbeat.
func (f *follower) beat(b beat) {
	f.agent.stability.learn(b.Stable)
	f.link.Learn(b.DigestAt)
	if offset, news := f.link.learnBeat(b, f.agent.cfg.Now()); news {
		f.agent.log.Warn("the clocks of this node and of a member are far apart: after a partition, edits from the clock that is ahead win; use a time server",
			"member", f.link.name, "ahead", offset.Round(time.Second))
	}
}

// learnBeat records the contents of a heartbeat. It returns how far the peer's clock is ahead, and
// whether that offset has just become too large.
func (l *link) learnBeat(b beat, now time.Time) (offset time.Duration, news bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if b.Tailed {
		l.behind = false
	}
	if b.Digest != "" {
		l.digest, l.digestOf = b.Digest, b.DigestAt
	}
	if rtt := time.Duration(now.UnixNano() - b.Probe); b.Probe != 0 && rtt >= 0 && rtt < streamSilence {
		before := clocksApart(l.offset)
		l.lastTrip, l.roundTrip = l.roundTrip, rtt
		l.offset = time.Duration(b.Now - b.Probe - int64(rtt)/2)
		news = clocksApart(l.offset) && !before
	}
	return l.offset, news
}

// probe periodically asks for the peer's time. This also shows the peer that this node is alive.
func (f *follower) probe(ctx context.Context) error {
	tick := time.NewTicker(probeEvery)
	defer tick.Stop()
	for {
		if err := f.out.send(wire.Message(msgProbe, probe(f.agent.cfg.Now().UnixNano()).append)); err != nil {
			return err
		}
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
	}
}
