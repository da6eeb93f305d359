package simulate

import (
	"net/netip"
	"sync"
	"time"

	"github.com/mootkube/moot/gossip/ping"
)

// fence answers pings as a node's fence process does.
type fence struct {
	cfg    ping.Config
	booted time.Time

	mu        sync.Mutex
	responder *ping.Responder
}

// SetFence starts or replaces the fence at an address. It answers whether or not the port is open.
// handle may be nil.
func (n *Network) SetFence(at netip.AddrPort, cfg ping.Config, handle ping.Handler) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.fences[at] = &fence{cfg: cfg, booted: time.Now(), responder: ping.NewResponder(0, handle)}
}

// answer returns the reply to a datagram, or nil. f may be nil.
func (f *fence) answer(k packet) []byte {
	if f == nil {
		return nil
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.responder.Answer(f.cfg, k.b, k.from.Addr(), time.Since(f.booted))
}
