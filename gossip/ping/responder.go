package ping

import (
	"net/netip"
	"slices"
	"time"
)

// StampLife is how long after a reply its stamp is accepted with a payload.
const StampLife = 5 * time.Second

// Config says whose pings a fence answers. It is stored as JSON; fields may be added but never
// changed.
type Config struct {
	Name string `json:"name"` // of this member
	Port uint16 `json:"port"` // the member port
	Boot Boot   `json:"boot"`
	Keys Keys   `json:"keys"`
	// Removed and RemovedAt are the IDs and addresses of machines that were removed from the cluster.
	Removed   []string     `json:"removed,omitempty"`
	RemovedAt []netip.Addr `json:"removedAt,omitempty"`
}

// Handler acts on a request's payload, and returns the reply's payload of at most [MaxPayload]
// bytes. The request is authentic, was created less than [StampLife] ago, after r.After, and is
// newer than all requests of its sender that were handled before.
type Handler func(r Request) []byte

// Responder answers pings. It is not safe for concurrent use.
type Responder struct {
	handle  Handler
	started time.Duration
	used    map[string]time.Duration // by sender: the last stamp that came with a payload
}

// NewResponder returns a responder that accepts no stamps from before now. handle may be nil.
func NewResponder(now time.Duration, handle Handler) *Responder {
	return &Responder{handle: handle, started: now, used: map[string]time.Duration{}}
}

// Answer returns the reply to a datagram, or nil if it gets none.
func (p *Responder) Answer(cfg Config, datagram []byte, from netip.Addr, now time.Duration) []byte {
	r, key, err := cfg.Keys.OpenRequest(datagram)
	if err != nil || r.To != cfg.Name || r.Relay || slices.Contains(cfg.Removed, r.Machine) || slices.Contains(cfg.RemovedAt, from) {
		return nil
	}
	reply := Reply{Nonce: r.Nonce, Stamp: Stamp{Boot: cfg.Boot, Clock: now}}
	if len(r.Payload) > 0 && p.handle != nil && r.After.Boot == cfg.Boot && p.use(r.From, r.After.Clock, now) {
		reply.Handled, reply.Payload = true, p.handle(r)
	}
	if out := key.SealReply(reply); len(out) <= len(datagram) {
		return out
	}
	return nil
}

// use reports whether a stamp is recent and unused, and marks it as used.
func (p *Responder) use(sender string, stamp, now time.Duration) bool {
	for name, last := range p.used {
		if now-last >= StampLife {
			delete(p.used, name)
		}
	}
	if stamp < p.started || stamp > now || now-stamp >= StampLife || stamp <= p.used[sender] {
		return false
	}
	p.used[sender] = stamp
	return true
}
