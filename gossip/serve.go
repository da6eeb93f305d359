package gossip

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/mootkube/moot/gossip/crdt"
	"github.com/mootkube/moot/gossip/exchange"
	"github.com/mootkube/moot/gossip/store"
	"github.com/mootkube/moot/gossip/wire"
)

const (
	followerSilence    = 5 * probeEvery
	streamsFactor      = 4 // times the larger of Config.Mesh and Config.Degree limits the streams served
	tooManyStreamsText = "too many streams"
)

// serve answers a peer that has opened a stream.
func (a *Agent) serve(ctx context.Context, s Stream) {
	defer s.Close() //nolint:errcheck // the stream has ended
	stop := context.AfterFunc(ctx, func() { _ = s.Close() })
	defer stop()
	in := &wire.Conn{Conn: s.Conn, Silence: followerSilence}
	v := &server{agent: a, out: newSender(s.Conn), in: bufio.NewReaderSize(in, 16<<10), peer: s.Peer, removed: s.Removed}
	if err := v.run(ctx, s); err != nil && ctx.Err() == nil {
		a.log.Log(ctx, slog.LevelDebug, "stream to a peer ended", "peer", s.Peer, "err", err)
	}
}

// server is the local end of a stream that a peer opened.
type server struct {
	agent    *Agent
	out      *sender
	in       *bufio.Reader
	peer     string
	removed  bool // from the cluster
	outbound *exchange.Outbound
	stable   crdt.Vector // as last sent to the peer
}

func (v *server) run(ctx context.Context, s Stream) error {
	a := v.agent
	greeted := time.AfterFunc(openTimeout, func() { _ = s.Close() })
	h, err := v.greet()
	if !greeted.Stop() && err == nil {
		return errors.New("the greeting took too long")
	}
	if err != nil || h.Mode == modeAsk {
		return err
	}
	l := a.link(v.peer)
	l.count(1)
	defer l.count(-1)
	v.outbound = a.exchange.Outbound(exchange.Peer{Name: v.peer, Link: l, Send: v.out.send}, func() bool { return a.joins(v.peer) }, a.relayDelay())
	g, ctx := errgroup.WithContext(ctx)
	stop := context.AfterFunc(ctx, func() { _ = s.Close() })
	defer stop()
	g.Go(func() error { return v.beats(ctx) })
	g.Go(func() error { return v.read(ctx) })
	g.Go(func() error {
		err := v.outbound.Run(ctx)
		if err != nil && (!v.outbound.Accepted() || errors.Is(err, store.ErrForgotten)) {
			return v.refuse(err)
		}
		return err
	})
	return g.Wait()
}

// greet reads the hello and answers it.
func (v *server) greet() (hello, error) {
	a := v.agent
	k, body, err := wire.Read(v.in, maxControl)
	if err != nil {
		return hello{}, fmt.Errorf("read hello: %w", err)
	}
	if k != msgHello {
		return hello{}, fmt.Errorf("%w: message %d instead of a hello", wire.ErrMalformed, k)
	}
	h, err := decodeHello(body)
	switch {
	case err != nil:
	case v.removed:
		err = &failure{fail{Code: failRemoved, Text: "this machine was removed from the cluster"}}
	case h.Cluster != a.cfg.Cluster:
		err = &failure{fail{Code: failCluster, Text: "this is another cluster"}}
	case h.Name != v.peer:
		err = &failure{fail{Code: failOther, Text: "the name does not match the certificate"}}
	case h.Mode == modeTail && !a.canServeStream():
		err = &failure{fail{Code: failBusy, Text: tooManyStreamsText}}
	case h.Mode != modeTail && h.Mode != modeAsk:
		err = fmt.Errorf("%w: mode %d", wire.ErrMalformed, h.Mode)
	}
	if err != nil {
		return hello{}, v.refuse(err)
	}
	a.handleGreeting(a.current(), v.peer, h.Self, h.Lead)
	own, lead := a.seniority()
	beyond := a.cfg.Store.Uncovered() // read first: these changes move into the version vector
	w := welcome{
		Name: a.cfg.Name, Self: own, Lead: lead, Origin: a.cfg.Store.Origin(),
		Revision: a.cfg.Store.Revision(), Vector: a.cfg.Store.Vector(), Stable: a.stability.get(), Uncovered: beyond,
	}
	v.stable = w.Stable
	return h, v.out.send(wire.Message(msgWelcome, w.append))
}

// refuse sends the peer the reason why the stream ends, and returns err.
func (v *server) refuse(err error) error {
	f := fail{Code: failOther, Text: err.Error()}
	if ours, ok := errors.AsType[*failure](err); ok {
		f = ours.fail
	} else if errors.Is(err, store.ErrForgotten) {
		f.Code = failForgotten
	}
	return errors.Join(err, v.out.send(wire.Message(msgFail, f.append)))
}

// read handles the peer's messages. It fails if the peer is silent for too long.
func (v *server) read(ctx context.Context) error {
	for {
		k, body, err := wire.Read(v.in, maxControl)
		if err != nil {
			return fmt.Errorf("read from %s: %w", v.peer, err)
		}
		if k != msgProbe {
			if err := v.outbound.Receive(ctx, k, body); err != nil {
				return err
			}
			continue
		}
		now, err := decodeProbe(body)
		if err == nil {
			err = v.beat(now)
		}
		if err != nil {
			return err
		}
	}
}

// beats sends heartbeats.
func (v *server) beats(ctx context.Context) error {
	tick := time.NewTicker(v.agent.cfg.Heartbeat)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
			if err := v.beat(0); err != nil {
				return err
			}
		}
	}
}

func (v *server) beat(probe int64) error {
	a := v.agent
	b := beat{Probe: probe, Now: a.cfg.Now().UnixNano(), Tailed: v.outbound.Accepted()}
	if probe != 0 { // only on the reading goroutine
		b.Digest, b.DigestAt = a.digest()
		if stable := a.stability.get(); !v.stable.Includes(stable) {
			b.Stable, v.stable = exchange.Newer(v.stable, stable), stable
		}
	}
	return v.out.send(wire.Message(msgBeat, b.append))
}

// relayDelay returns how long to delay a change so that the follower can get it directly from its
// origin. Only changes of other live members are delayed, and only while all members tail each
// other.
func (a *Agent) relayDelay() func(crdt.Origin) time.Duration {
	return func(o crdt.Origin) time.Duration {
		a.mu.Lock()
		defer a.mu.Unlock()
		if a.sparse || !a.liveOrigins[o] {
			return 0
		}
		return exchange.RelayDelay
	}
}

// canServeStream reports whether another stream may be served.
func (a *Agent) canServeStream() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	streams := 0
	for _, l := range a.links {
		l.mu.Lock()
		streams += l.followers
		l.mu.Unlock()
	}
	return streams < streamsFactor*max(a.cfg.Mesh, a.cfg.Degree)
}
