package gossip

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"sync"
	"time"

	"github.com/mootkube/moot/gossip/ping"
)

const (
	replyWithin = 3 * time.Second // later replies are ignored
	maxPending  = 1 << 14         // pings that wait for a reply; more are not sent
)

// pinger sends pings from the member port to other members' fences, and matches the replies.
type pinger struct {
	mu      sync.Mutex
	keys    ping.Keys
	pending map[ping.Nonce]pendingPing
	swept   time.Time
}

type pendingPing struct {
	sent    time.Time
	replied func(ping.Reply) // must not block
}

func (p *pinger) setKeys(gossipKeys [][]byte) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.keys = ping.DeriveKeys(gossipKeys)
}

func (p *pinger) currentKeys() ping.Keys {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.keys
}

// expect returns the nonce for a new ping.
func (p *pinger) expect(replied func(ping.Reply)) (ping.Nonce, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	now := time.Now()
	if now.Sub(p.swept) >= time.Second {
		maps.DeleteFunc(p.pending, func(_ ping.Nonce, w pendingPing) bool { return now.Sub(w.sent) >= replyWithin })
		p.swept = now
	}
	if len(p.pending) >= maxPending {
		return ping.Nonce{}, errors.New("too many pings wait for a reply")
	}
	nonce := ping.NewNonce()
	p.pending[nonce] = pendingPing{sent: now, replied: replied}
	return nonce, nil
}

// deliver passes a reply to the ping that waits for it.
func (p *pinger) deliver(reply ping.Reply) {
	p.mu.Lock()
	w, ok := p.pending[reply.Nonce]
	delete(p.pending, reply.Nonce)
	p.mu.Unlock()
	if ok && time.Since(w.sent) < replyWithin {
		w.replied(reply)
	}
}

// sendPing sends one ping. It calls replied at most once, from the goroutine that reads the port.
func (a *Agent) sendPing(r *running, at netip.AddrPort, request ping.Request, replied func(ping.Reply)) (err error) {
	request.From, request.Machine = a.cfg.Name, a.cfg.Machine[:min(len(a.cfg.Machine), tagMachineBytes)]
	if request.Nonce, err = a.pinger.expect(replied); err != nil {
		return err
	}
	datagram, err := a.pinger.currentKeys()[0].SealRequest(request)
	if err != nil {
		return err
	}
	return r.port.WritePacket(datagram, at)
}

// PingFence sends one ping to a member's fence, and waits for the reply until ctx ends, for three
// seconds at most. Either datagram may be lost, and nothing is repeated.
//
// The payload is optional. The fence handles it only if after is the stamp of a reply that is less
// than [ping.StampLife] old and was not used for another payload; see [ping.Reply.Handled].
func (a *Agent) PingFence(ctx context.Context, name string, after ping.Stamp, payload []byte) (ping.Reply, error) {
	r := a.current()
	if r == nil {
		return ping.Reply{}, errNotRunning
	}
	at, ok := a.addressOf(name)
	if !ok {
		return ping.Reply{}, fmt.Errorf("ping %s: address is not known", name)
	}
	ctx, cancel := context.WithTimeout(ctx, replyWithin)
	defer cancel()
	replies := make(chan ping.Reply, 1)
	if err := a.sendPing(r, at, ping.Request{To: name, After: after, Payload: payload}, func(reply ping.Reply) { replies <- reply }); err != nil {
		return ping.Reply{}, fmt.Errorf("ping %s: %w", name, err)
	}
	select {
	case reply := <-replies:
		return reply, nil
	case <-ctx.Done():
		return ping.Reply{}, fmt.Errorf("ping %s: %w", name, context.Cause(ctx))
	}
}

// receivePing handles a datagram of package ping, and reports whether it is authentic.
func (a *Agent) receivePing(r *running, datagram []byte, from netip.AddrPort) bool {
	keys := a.pinger.currentKeys()
	if reply, err := keys.OpenReply(datagram); err == nil {
		a.pinger.deliver(reply)
		return true
	}
	request, key, err := keys.OpenRequest(datagram)
	if err != nil {
		return false
	}
	// The fence answers all other requests. A relayed reply goes to the member's known address, so
	// that a recorded request cannot direct it elsewhere.
	target, known := a.addressOf(request.To)
	sender, member := a.addressOf(request.From)
	if request.Relay && known && member && sender == from && !a.cfg.Removed(request.Machine) {
		_ = a.sendPing(r, target, ping.Request{To: request.To}, func(reply ping.Reply) { // errors are like packet loss
			_ = r.port.WritePacket(key.SealReply(ping.Reply{Nonce: request.Nonce, Stamp: reply.Stamp}), sender)
		})
	}
	return true
}
