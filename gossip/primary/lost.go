package primary

import (
	"cmp"
	"context"
	"hash/crc32"
	"slices"
	"sync"
	"time"
)

const (
	// After outage without a component, which is longer than an election, the network itself may
	// have been down. The remaining members then get regroupWithin to return.
	outage        = 10 * time.Second
	regroupWithin = 15 * time.Second
	// stallLimit is how long a leader renews the fence of a member whose daemon does not answer.
	// With the last lease, that is as long as Kubernetes leaves pods on a silent node.
	stallLimit = 340 * time.Second

	pingEvery   = renewEvery / 2
	pingTimeout = 1500 * time.Millisecond
)

// Digest stands for an identity in a fence's reply, which is too small for names. A collision only
// makes another pod wait.
func Digest(identity string) uint32 { return crc32.ChecksumIEEE([]byte(identity)) }

// FenceReply is the answer of another member's fence.
type FenceReply struct {
	Boot  uint64        // changes when the machine reboots
	Clock time.Duration // the fence's
	// Holds has the digests of all identities that the member holds. It is empty if the fence wants
	// no lease.
	Holds []uint32
}

// Fate is what the leader knows about the pods of a member that is not present.
type Fate struct {
	Stopped bool     // all its leases have ended
	Holds   []uint32 // otherwise: all that it can be running, or empty if that is not known
}

// lostMember tracks the leases of an absent or stalled member. Times are by the leader's clock.
type lostMember struct {
	Member
	since time.Duration
	// grantsEnd is when the last lease of its daemon has ended. Until then the daemon may wake up
	// and act on an old grant, so only a later reply lists all that it holds.
	grantsEnd time.Duration

	mu     sync.Mutex
	expiry time.Duration // when its pods have stopped
	holds  []uint32
	// A reply is an offer until all members have answered again. It is then the start of a lease.
	offer, confirmed leaseOffer
}

type leaseOffer struct {
	FenceReply
	received time.Duration
}

// trackLeases returns a function that begins or continues to track a lost member.
func (l *leader) trackLeases(base Record, ballot Ballot, promises []answer, registered []Member) func(Member) Fate {
	now, known := l.agent.cfg.Clock(), l.lost
	if base.Ballot != l.attempted {
		known = nil // another leader may have renewed them
	}
	l.attempted, l.lost = ballot, map[string]*lostMember{}
	idle := slices.MinFunc(promises, func(a, b answer) int { return cmp.Compare(a.Idle, b.Idle) }).Idle
	return func(m Member) Fate {
		lost := known[m.ID]
		if lost == nil {
			end := now - idle + m.StopsWithin
			lost = &lostMember{Member: m, since: now, grantsEnd: end, expiry: end, holds: base.heldByStalled(m.ID)}
		}
		if idle >= outage && includes(registered, m.ID) {
			lost.expiry = max(lost.expiry, now+regroupWithin)
		}
		if now < lost.expiry {
			l.lost[m.ID] = lost
		}
		return Fate{Stopped: now >= lost.expiry, Holds: lost.holds}
	}
}

// unchangedFor returns how long the record stays right about the member, at most.
func (m *lostMember) unchangedFor(record Record, now time.Duration) time.Duration {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !slices.Equal(m.holds, record.heldByStalled(m.ID)) {
		return 0
	}
	return m.expiry - now
}

// beginRound returns a function to call when all members have answered a request that is sent after
// this call. That proves that no other component existed when the fence made its offer.
func (m *lostMember) beginRound() (confirm func()) {
	m.mu.Lock()
	defer m.mu.Unlock()
	offer := m.offer
	return func() {
		m.mu.Lock()
		defer m.mu.Unlock()
		if len(offer.Holds) > 0 {
			m.confirmed, m.expiry = offer, max(m.expiry, offer.received+m.StopsWithin)
		}
	}
}

// renewFence passes confirmed leases to the member's fence, until ctx ends.
func (m *lostMember) renewFence(ctx context.Context, cfg *Config) {
	for last := (FenceReply{}); ctx.Err() == nil && cfg.Clock()-m.since < stallLimit; wait(ctx, pingEvery, nil) {
		var start time.Duration
		m.mu.Lock()
		if m.confirmed.Boot == last.Boot {
			start = m.confirmed.Clock
		}
		m.mu.Unlock()
		asked := cfg.Clock()
		ask, cancel := context.WithTimeout(ctx, pingTimeout)
		reply, err := cfg.RenewFence(ask, m.Member, last, start)
		cancel()
		if err != nil {
			continue
		}
		last = reply
		m.noteReply(reply, asked, cfg.Clock())
	}
}

// noteReply takes a reply as an offer, unless the fence holds nothing or more than was listed.
func (m *lostMember) noteReply(reply FenceReply, asked, now time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if asked >= m.grantsEnd && len(m.holds) == 0 {
		m.holds = reply.Holds
	}
	unlisted := func(digest uint32) bool { return len(m.holds) > 0 && !slices.Contains(m.holds, digest) }
	if len(reply.Holds) > 0 && !slices.ContainsFunc(reply.Holds, unlisted) {
		m.offer = leaseOffer{reply, now}
	}
}

// renewFences renews the fences of the lost members that answer, until stop is called.
func (l *leader) renewFences(ctx context.Context, r roster) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var group sync.WaitGroup
	for _, m := range l.lost {
		if r.upgraded && includes(r.registered, m.ID) {
			group.Go(func() { m.renewFence(ctx, &l.agent.cfg) })
		}
	}
	return func() {
		cancel()
		group.Wait()
	}
}
