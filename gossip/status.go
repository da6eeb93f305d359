package gossip

import (
	"maps"
	"time"

	"github.com/mootkube/moot/gossip/crdt"
	"github.com/mootkube/moot/gossip/exchange"
)

// Status is one node's view of the cluster, for users and tests.
type Status struct {
	Self        string         `json:"self"`
	Cluster     string         `json:"cluster"`
	Leader      string         `json:"leader"` // empty: none
	Leaders     uint64         `json:"term"`   // leaders this node has seen since it started
	LeaderSince time.Time      `json:"termSince,omitzero"`
	Digest      string         `json:"digest"` // of the replicated content
	Revision    int64          `json:"revision"`
	Vector      crdt.Vector    `json:"vector"`
	Stable      crdt.Vector    `json:"stable,omitempty"` // what every known member has
	Members     []MemberStatus `json:"members"`
	Acks        AckCounts      `json:"acks"`
	Refused     RefuseCounts   `json:"refused"`
}

// MemberStatus is a member and the replication between it and this node.
type MemberStatus struct {
	Member
	// Behind counts the changes that the member last reported and this node lacks. Ahead counts the
	// opposite.
	Behind uint64 `json:"behind"`
	Ahead  uint64 `json:"ahead"`
	// Follows: this node tails the member. Followed: the member tails this node.
	Follows  bool `json:"follows"`
	Followed bool `json:"followed"`
	// Acked is the last of this node's revisions that the member has on disk.
	Acked       int64     `json:"acked,omitempty"`
	LastContact time.Time `json:"lastContact,omitzero"`
	Digest      string    `json:"digest,omitempty"` // as last reported
	// Differs is set if the member had a different digest at the same version vector. That is a
	// bug.
	Differs     bool          `json:"differs,omitempty"`
	RoundTrip   time.Duration `json:"roundTripNs,omitempty"`
	ClockOffset time.Duration `json:"clockOffsetNs,omitempty"` // its clock minus this node's
	OffsetBound time.Duration `json:"offsetBoundNs,omitempty"` // how far the offset may be wrong
	NoPings     bool          `json:"noPings,omitempty"`       // its daemon answers, but its fence does not
	Error       string        `json:"error,omitempty"`         // why this node is not tailing the member
}

// AckCounts count how local writes were acknowledged.
type AckCounts = exchange.Counts

// RefuseCounts counts the traffic that the port rejected.
type RefuseCounts struct {
	Strangers uint64 `json:"strangers"` // no or wrong certificate, or no TLS at all
	Busy      uint64 `json:"busy"`      // too many concurrent handshakes
	Packets   uint64 `json:"packets"`   // datagrams without the cluster's label
}

// digest returns the replica's digest and the version vector that it belongs to. It returns nothing
// if the store keeps changing.
func (a *Agent) digest() (string, crdt.Vector) {
	for range 3 {
		before := a.cfg.Store.Vector()
		d := a.cfg.Store.Digest()
		if after := a.cfg.Store.Vector(); maps.Equal(before, after) {
			return d, after
		}
	}
	return "", nil
}

// Status returns this node's view of the cluster.
func (a *Agent) Status() Status {
	digest, vector := a.digest()
	exact := digest
	if vector == nil {
		digest, vector = a.cfg.Store.Digest(), a.cfg.Store.Vector()
	}
	s := Status{
		Self: a.cfg.Name, Cluster: a.cfg.Cluster, Digest: digest, Revision: a.cfg.Store.Revision(),
		Vector: vector.Clone(), Stable: a.stability.get().Clone(), Acks: a.exchange.Acks.Count(),
	}
	a.mu.Lock()
	s.Leader, s.Leaders, s.LeaderSince = a.leader, a.leaders, a.since
	if a.history != nil {
		confirmed := a.cfg.Shared.Confirmed()
		s.Acks.Peer, s.Acks.Alone = s.Acks.Peer+confirmed.Peer, s.Acks.Alone+confirmed.Alone
	}
	r := a.running
	a.mu.Unlock()
	if r != nil {
		s.Refused = r.port.Refused()
		s.Refused.Packets = r.transport.foreign.Load()
	}
	for _, m := range a.Members() {
		ms := MemberStatus{Member: m}
		if !m.Self {
			a.link(m.Name).report(&ms, vector, exact)
			ms.Acked = a.exchange.Acks.Acked(m.Name)
		}
		s.Members = append(s.Members, ms)
	}
	return s
}

// clocksApart reports whether a clock offset is large enough for a warning. If both sides of a
// partition edit an object, the side whose clock is ahead wins.
func clocksApart(offset time.Duration) bool { return offset.Abs() > 5*time.Minute }

// ClocksApart reports whether the member's clock and this node's are far apart.
func (s *MemberStatus) ClocksApart() bool { return clocksApart(s.ClockOffset) }

// report fills in s from the link's state. digest belongs to own, or is empty.
func (l *link) report(s *MemberStatus, own crdt.Vector, digest string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	s.Behind, s.Ahead = exchange.Distance(own, l.vector), exchange.Distance(l.vector, own)
	s.Follows, s.Followed = l.connected, l.followers > 0
	s.LastContact, s.Error = l.contact, l.err
	s.Digest, s.NoPings = l.digest, l.pingsLost && s.State == StateAlive
	if digest != "" && l.digest != "" && maps.Equal(l.digestOf, own) {
		l.differs = l.digest != digest
	}
	s.Differs = l.differs && s.Live()
	s.RoundTrip, s.ClockOffset, s.OffsetBound = l.roundTrip, l.offset, l.roundTrip/2
}
