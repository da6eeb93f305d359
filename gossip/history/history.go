package history

import (
	"context"
	"fmt"
	"log/slog"
	"math"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/mootkube/moot/gossip/crdt"
	"github.com/mootkube/moot/gossip/gather"
	"github.com/mootkube/moot/gossip/store"
	"github.com/mootkube/moot/gossip/term"
	"github.com/mootkube/moot/gossip/wake"
)

const (
	maxVoters  = 7 // members of a term; other nodes follow too, but the leader does not wait for them
	maxHops    = 2 // how often a call may be forwarded
	maxQueried = 8 // how many of the oldest members to query when there is no leader
)

// Member is a member of the cluster, as reported by the membership protocol.
type Member struct {
	Name          string
	Number        crdt.NodeNumber
	StartTime     crdt.Timestamp
	Alive         bool
	Self          bool
	SharesHistory bool // its version supports the shared history
}

// Config configures a [History].
type Config struct {
	Name  string
	Store *store.Store
	// Members returns all members, this node included.
	Members func() []Member
	// Dial opens a stream to a member.
	Dial func(ctx context.Context, name string) (net.Conn, error)
	// CountAsYoungest makes this node the youngest member, so that it is the last choice for
	// leader.
	CountAsYoungest func()
	Log             *slog.Logger

	// Lease is how long a leader may confirm writes without hearing from a member, and how long
	// that member makes no promise to other candidates. Heartbeat is the heartbeat interval of an idle
	// leader.
	Lease, Heartbeat time.Duration
}

// History runs the shared-history protocol on this node.
type History struct {
	cfg      Config
	wakeLoop wake.Signal // wakes the loop in Run
	started  time.Time
	closing  chan struct{} // closed at shutdown

	queryConns queryConns
	calls      caller
	fresh      *gather.Calls // batches requests for the confirmed revision

	serving sync.WaitGroup // incoming call streams

	mu             sync.Mutex
	role           term.Role
	solo           bool    // in no term: this node executes writes and assigns revisions itself
	term           term.ID // the term that it leads or follows
	opened         int64   // first revision of the last term that it led
	leader         string  // leader of term; empty while there is none
	upstream       string  // the member that it replicates from
	lastLeader     string  // the previous leader, which may be this node
	members        map[string]bool
	followers      map[string]*follower
	since          time.Time     // when the role last changed
	ran            time.Time     // when this node was last known to be running
	resumed        time.Time     // when it last resumed after a pause
	graceUntil     time.Time     // after a pause, it treats no member as dead until this time
	answered       time.Time     // when it last answered its leader
	leaderReported time.Time     // when another member last reported a leader
	promising      term.ID       // the promise that is being written to disk
	leaderResigned bool          // its leader has resigned
	lastPoll       time.Time     // when it last queried others for their leader
	yielding       time.Time     // since when it has been waiting to join another side
	merging        bool          // some live members do not support the shared history
	needSnapshot   bool          // the next replication stream must start with a snapshot
	differed       term.ID       // the last term in which this replica differed from its leader
	later          term.ID       // newest term that a prospective follower has promised
	changed        chan struct{} // closed and replaced when the role, leader or followers change
}

// New returns a History. Call [History.Run] to start it.
func New(cfg Config) *History {
	h := &History{
		cfg: cfg, wakeLoop: wake.New(), started: time.Now(), closing: make(chan struct{}),
		followers: make(map[string]*follower), changed: make(chan struct{}),
		solo: len(cfg.Store.Position().Terms) == 0,
	}
	h.queryConns.ctx, h.queryConns.cancel = context.WithCancel(context.Background())
	h.queryConns.byName = make(map[string]*queryConn)
	h.calls.history, h.calls.opening = h, make(chan struct{}, 1)
	h.fresh = gather.New(leader{h}.fresh, maxConcurrentFresh, cfg.Lease)
	h.since, h.ran = h.started, h.started
	if !h.solo {
		cfg.Store.Resign()
		if promised := cfg.Store.Promised(); !promised.IsZero() && promised.Leader != h.self().Number {
			h.answered = h.started // it may have answered just before it stopped
		}
	}
	cfg.Store.SetLeader(leader{h})
	return h
}

// Run runs the protocol until ctx ends. The store must keep running until Run returns.
func (h *History) Run(ctx context.Context) error {
	var group sync.WaitGroup
	defer group.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	group.Go(func() { h.fresh.Run(ctx) })
	group.Go(func() { h.calls.closeOnNewLeader(ctx) })
	group.Go(func() { h.watchPauses(ctx.Done()) })
	defer h.queryConns.close()
	defer h.resign(ctx)
	h.mu.Lock()
	h.ran = time.Now() // waiting for the membership before Run is not a pause
	h.mu.Unlock()
	tick := time.NewTicker(h.cfg.Heartbeat / 4)
	defer tick.Stop()
	for ctx.Err() == nil {
		if !h.step(ctx) {
			select {
			case <-ctx.Done():
			case <-h.wakeLoop:
			case <-tick.C:
			}
		}
	}
	return nil
}

// Poke makes the loop check the members again.
func (h *History) Poke() { h.wakeLoop.Fire() }

// self returns this node's entry in the member list.
func (h *History) self() Member {
	for _, m := range h.cfg.Members() {
		if m.Self {
			return m
		}
	}
	return Member{Name: h.cfg.Name, Self: true, Alive: true, SharesHistory: true}
}

// others returns the other live members that support the shared history, oldest first. It also
// reports whether any live member does not support it. Just after a pause, all members count as
// alive.
func (h *History) others() (sharing []Member, older bool) {
	justResumed := h.justResumed()
	for _, m := range h.cfg.Members() {
		switch {
		case m.Self || !m.Alive && !justResumed:
		case m.SharesHistory:
			sharing = append(sharing, m)
		default:
			older = true
		}
	}
	slices.SortFunc(sharing, func(a, b Member) int { return a.age().compare(b.age()) })
	return sharing, older
}

// changeLocked wakes everyone who waits for a change of the role.
func (h *History) changeLocked() {
	close(h.changed)
	h.changed = make(chan struct{})
	h.Poke()
}

// route says where this node sends writes.
type route struct {
	here     bool   // this node executes writes
	upstream string // the member that receives calls; empty if there is none
	term     term.ID
	changed  <-chan struct{}
}

func (h *History) route() route {
	h.mu.Lock()
	defer h.mu.Unlock()
	return route{here: h.solo || h.role == term.Leader, upstream: h.upstream, term: h.term, changed: h.changed}
}

// Upstream returns the member to which this node sends writes: itself if it leads, and "" during an
// election. The channel is closed when that may have changed.
func (h *History) Upstream() (name string, changed <-chan struct{}) {
	at := h.route()
	if at.here {
		return h.cfg.Name, at.changed
	}
	return at.upstream, at.changed
}

// status returns this node's answer to a query.
func (h *History) status() *status {
	self := h.self()
	at, fit := h.cfg.Store.Position(), h.cfg.Store.CheckCanLead(h.cfg.Lease)
	h.mu.Lock()
	defer h.mu.Unlock()
	s := &status{
		Name: h.cfg.Name, Number: self.Number, StartTime: self.StartTime, Role: h.role, Solo: h.solo, Term: h.term, Leader: h.leader,
		Direct: h.leader != "" && h.upstream == h.leader, Promised: h.cfg.Store.Promised(),
		At: at, Shown: h.cfg.Store.Revision(), Fit: fit == nil,
	}
	return s
}

// setRole runs change under the lock and announces the new role.
func (h *History) setRole(change func()) {
	h.mu.Lock()
	defer h.mu.Unlock()
	before := h.leader
	change()
	if before != "" && h.leader == "" {
		h.lastLeader = before
	}
	h.since, h.yielding = time.Now(), time.Time{}
	if h.leader != before && h.leader != "" {
		h.cfg.Log.Info("the cluster's history has a leader", "leader", h.leader, "term", h.term.String())
	}
	h.changeLocked()
}

// Solo reports whether this node has not joined a shared history yet.
func (h *History) Solo() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.solo
}

// MergesFrom reports whether this node merges the changes of a member. A leader does so if the member is
// not its follower, unless the leader is about to join another side.
func (h *History) MergesFrom(name string) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.solo {
		return h.merging // otherwise it is about to follow or to lead
	}
	_, follows := h.followers[name]
	return h.role == term.Leader && h.yielding.IsZero() && !follows
}

// LeftBehind queries a member and reports whether it is still in a term that this node's history
// has replaced. If so, the writes that only this member has were never confirmed.
func (h *History) LeftBehind(ctx context.Context, name string) (bool, error) {
	if !slices.ContainsFunc(h.cfg.Members(), func(m Member) bool { return m.Name == name && m.SharesHistory }) {
		return false, nil
	}
	s, err := h.ask(ctx, name, msgStatus, emptyBody{})
	if err != nil {
		return false, err
	}
	return !s.Solo && term.TookOver(h.cfg.Store.Position().Terms, s.At.Terms), nil
}

// Changed returns a channel that is closed when the leader, this node's role or its
// followers change.
func (h *History) Changed() <-chan struct{} {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.changed
}

// resign gives up leadership and ends all streams.
func (h *History) resign(ctx context.Context) {
	h.stepDown(context.WithoutCancel(ctx), h.cfg.Lease)
	h.mu.Lock()
	close(h.closing)
	h.mu.Unlock()
	h.calls.close()
	h.serving.Wait() // until the followers have been notified
}

// beginServing registers an incoming call stream. It returns false during shutdown.
func (h *History) beginServing() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	select {
	case <-h.closing:
		return false
	default:
		h.serving.Add(1)
		return true
	}
}

// stepDown makes a leader stop accepting writes. It waits up to wait for pending writes to be
// confirmed, and then notifies the followers.
func (h *History) stepDown(ctx context.Context, wait time.Duration) {
	if !h.route().here {
		return
	}
	h.cfg.Store.Resign()
	ctx, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	err := h.cfg.Store.Flush(ctx)
	if err == nil {
		err = h.cfg.Store.Await(ctx, h.cfg.Store.Position().Revision)
	}
	if err != nil {
		h.cfg.Log.Debug("pending writes were not confirmed before stepping down", "err", err)
	}
	h.setRole(func() {
		h.role, h.solo, h.leader, h.upstream, h.members = term.Follower, false, "", "", nil
		for name, f := range h.followers {
			f.end(&refusal{Code: reasonResigned, Text: "the leader has resigned"})
			if !f.open {
				delete(h.followers, name) // it was kept only because it was a member
			}
		}
	})
}

// errNotConfirmed means that the leader's lease has expired.
var errNotConfirmed = fmt.Errorf("%w: a member has not answered within the lease", store.ErrNoLeader)

// errOpening means that writes confirmed by the previous leader may not be visible here yet.
var errOpening = fmt.Errorf("%w: the first entry of its term is not confirmed yet", store.ErrNoLeader)

// confirmed returns a revision that includes every write confirmed before the call.
func (h *History) confirmed() (int64, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.solo {
		return h.cfg.Store.Revision(), nil
	}
	if h.role != term.Leader {
		return 0, store.ErrFollower
	}
	revision := h.cfg.Store.Revision()
	if !h.leaseLocked(time.Now()) {
		return 0, errNotConfirmed
	}
	if revision < h.opened {
		return 0, errOpening
	}
	return revision, nil
}

// leaseLocked reports whether the leader's lease is valid: every member of the term has answered so
// recently that it cannot be following another leader.
func (h *History) leaseLocked(now time.Time) bool {
	h.detectPauseLocked(now)
	for name := range h.members {
		if f := h.followers[name]; f == nil || now.Sub(f.lease) >= h.cfg.Lease {
			return false
		}
	}
	return true
}

// confirmLocked confirms the revisions that another member of the term has on disk, or all
// revisions if the leader is the only member.
func (h *History) confirmLocked() {
	if h.role != term.Leader || !h.leaseLocked(time.Now()) {
		return
	}
	best := int64(0)
	for name := range h.members {
		best = max(best, h.followers[name].acked)
	}
	if len(h.members) == 0 {
		best = math.MaxInt64
	}
	h.cfg.Store.Confirm(h.term, best)
}
