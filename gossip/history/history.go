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
	mostVoters = 7 // members of a term; all others are followers too, and are not waited for
	mostHops   = 2 // that a call is passed on
	askAtMost  = 8 // of the oldest members, when there is no leader
)

// Member is a member of the cluster as the membership sees it.
type Member struct {
	Name   string
	Number crdt.NodeNumber
	Birth  crdt.Stamp
	Alive  bool
	Self   bool
	Able   bool // it knows of shared histories
}

// Config is what a [History] needs to know.
type Config struct {
	Name  string
	Store *store.Store
	// Members returns all members, this node included.
	Members func() []Member
	// Dial opens a stream to a member.
	Dial func(ctx context.Context, name string) (net.Conn, error)
	// CountAsYoungest has this node count as the youngest member from now on.
	CountAsYoungest func()
	Log             *slog.Logger

	// Lease is for how long a leader may confirm writes without hearing from a member,
	// and for how long that member promises nothing to others. Pulse is how often a
	// leader speaks when nothing happens.
	Lease, Pulse time.Duration
}

// History is this node's part in the shared history.
type History struct {
	cfg     Config
	look    wake.Signal // the loop should look again
	started time.Time
	closing chan struct{} // closed when this node stops

	lines lines
	calls caller
	fresh *gather.Calls // what is confirmed

	serving sync.WaitGroup // calls of followers

	mu        sync.Mutex
	role      term.Role
	solo      bool    // part of no term: this node takes writes and numbers them itself
	term      term.ID // that it leads or follows
	opened    int64   // revision with which it opened its last term as a leader
	leader    string  // of that, empty while there is none
	upstream  string  // whom it copies from
	last      string  // the last leader that it followed, or that it was
	members   map[string]bool
	followers map[string]*follower
	since     time.Time     // of the role
	ran       time.Time     // when this node was last known to run
	woke      time.Time     // when it last went on after it had stood still
	careful   time.Time     // until when it holds nobody dead after that
	answered  time.Time     // when it last answered its leader
	led       time.Time     // when another member last said that there is a leader
	promising term.ID       // that is being promised
	free      bool          // its leader has resigned
	looked    time.Time     // when it last asked others who leads
	yielding  time.Time     // since when it is to join another part
	merging   bool          // members are there that know of no shared history
	anew      bool          // the whole state is to be copied
	differed  term.ID       // the last term in which this replica was not what its leader's was
	later     term.ID       // newest term promised by a member that asked to follow this node
	changed   chan struct{} // closed and replaced when any of this changes
}

// New returns a history that does nothing before [History.Run].
func New(cfg Config) *History {
	h := &History{
		cfg: cfg, look: wake.New(), started: time.Now(), closing: make(chan struct{}),
		followers: make(map[string]*follower), changed: make(chan struct{}),
		solo: len(cfg.Store.Position().Terms) == 0,
	}
	h.lines.ctx, h.lines.cancel = context.WithCancel(context.Background())
	h.lines.byName = make(map[string]*line)
	h.calls.history, h.calls.opening = h, make(chan struct{}, 1)
	h.fresh = gather.New(leader{h}.fresh, questionsAtOnce, cfg.Lease)
	h.since, h.ran = h.started, h.started
	if !h.solo {
		cfg.Store.Resign()
		if promised := cfg.Store.Promised(); !promised.IsZero() && promised.Leader != h.self().Number {
			h.answered = h.started // it may have done so just before it stopped
		}
	}
	cfg.Store.SetLeader(leader{h})
	return h
}

// Run takes part until ctx ends. The store runs for longer.
func (h *History) Run(ctx context.Context) error {
	var group sync.WaitGroup
	defer group.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	group.Go(func() { h.fresh.Run(ctx) })
	group.Go(func() { h.calls.follow(ctx) })
	group.Go(func() { h.watchPauses(ctx.Done()) })
	defer h.lines.close()
	defer h.resign(ctx)
	h.mu.Lock()
	h.ran = time.Now() // it may have waited for the membership
	h.mu.Unlock()
	tick := time.NewTicker(h.cfg.Pulse / 4)
	defer tick.Stop()
	for ctx.Err() == nil {
		if !h.step(ctx) {
			select {
			case <-ctx.Done():
			case <-h.look:
			case <-tick.C:
			}
		}
	}
	return nil
}

// Poke has the loop look at the members again.
func (h *History) Poke() { h.look.Fire() }

// self returns this node as the membership has it.
func (h *History) self() Member {
	for _, m := range h.cfg.Members() {
		if m.Self {
			return m
		}
	}
	return Member{Name: h.cfg.Name, Self: true, Alive: true, Able: true}
}

// others returns the other members that are alive and can take part, the oldest
// first, and whether some are alive that cannot. To a node that has just woken all are.
func (h *History) others() (able []Member, older bool) {
	waking := h.waking()
	for _, m := range h.cfg.Members() {
		switch {
		case m.Self || !m.Alive && !waking:
		case m.Able:
			able = append(able, m)
		default:
			older = true
		}
	}
	slices.SortFunc(able, func(a, b Member) int { return a.age().compare(b.age()) })
	return able, older
}

// changeLocked tells everyone who waits for the role to change.
func (h *History) changeLocked() {
	close(h.changed)
	h.changed = make(chan struct{})
	h.Poke()
}

// place is where the leader is, as this node knows it.
type place struct {
	here     bool   // this node takes writes
	upstream string // to whom calls go, empty for nobody
	term     term.ID
	changed  <-chan struct{}
}

func (h *History) place() place {
	h.mu.Lock()
	defer h.mu.Unlock()
	return place{here: h.solo || h.role == term.Leader, upstream: h.upstream, term: h.term, changed: h.changed}
}

// Upstream names the member to which this node sends writes: itself if it leads, nobody
// during an election. The channel is closed when that may have changed.
func (h *History) Upstream() (name string, changed <-chan struct{}) {
	at := h.place()
	if at.here {
		return h.cfg.Name, at.changed
	}
	return at.upstream, at.changed
}

// status is what this node tells of itself.
func (h *History) status() *status {
	self := h.self()
	at, fit := h.cfg.Store.Position(), h.cfg.Store.Fit(h.cfg.Lease)
	h.mu.Lock()
	defer h.mu.Unlock()
	s := &status{
		Name: h.cfg.Name, Number: self.Number, Birth: self.Birth, Role: h.role, Solo: h.solo, Term: h.term, Leader: h.leader,
		Direct: h.leader != "" && h.upstream == h.leader, Promised: h.cfg.Store.Promised(),
		At: at, Shown: h.cfg.Store.Revision(), Fit: fit == nil,
	}
	return s
}

// setRole notes what this node does from now on.
func (h *History) setRole(change func()) {
	h.mu.Lock()
	defer h.mu.Unlock()
	before := h.leader
	change()
	if before != "" && h.leader == "" {
		h.last = before
	}
	h.since, h.yielding = time.Now(), time.Time{}
	if h.leader != before && h.leader != "" {
		h.cfg.Log.Info("the cluster's history has a leader", "leader", h.leader, "term", h.term.String())
	}
	h.changeLocked()
}

// Solo reports whether this node is part of no shared history yet.
func (h *History) Solo() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.solo
}

// Takes reports whether this node takes over changes from a member by merging: it
// leads, and is not to follow another leader, and the member does not follow it.
func (h *History) Takes(name string) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.solo {
		return h.merging // else it is about to follow, or to lead
	}
	_, follows := h.followers[name]
	return h.role == term.Leader && h.yielding.IsZero() && !follows
}

// LeftBehind reports whether a member is still in a term that this node's history took over
// from. What only that member has written was never answered then. It asks the member.
func (h *History) LeftBehind(ctx context.Context, name string) (bool, error) {
	if !slices.ContainsFunc(h.cfg.Members(), func(m Member) bool { return m.Name == name && m.Able }) {
		return false, nil
	}
	s, err := h.ask(ctx, name, msgStatus, nothing{})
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

// resign gives up the lead and ends all streams.
func (h *History) resign(ctx context.Context) {
	h.stepDown(context.WithoutCancel(ctx), h.cfg.Lease)
	h.mu.Lock()
	close(h.closing)
	h.mu.Unlock()
	h.calls.close()
	h.serving.Wait() // until its followers have been told
}

// beginServing counts another stream of calls, unless this node stops.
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

// stepDown has a node that leads take no more writes, waits for as long as it says for those
// under way to be confirmed, and tells its followers.
func (h *History) stepDown(ctx context.Context, wait time.Duration) {
	if !h.place().here {
		return
	}
	h.cfg.Store.Resign()
	ctx, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	err := h.cfg.Store.Settle(ctx)
	if err == nil {
		err = h.cfg.Store.Await(ctx, h.cfg.Store.Position().Revision)
	}
	if err != nil {
		h.cfg.Log.Debug("writes are not confirmed", "err", err)
	}
	h.setRole(func() {
		h.role, h.solo, h.leader, h.upstream, h.members = term.Follower, false, "", "", nil
		for name, f := range h.followers {
			f.end(&refusal{Code: reasonResigned, Text: "the leader has resigned"})
			if !f.open {
				delete(h.followers, name) // it was kept as a member
			}
		}
	})
}

// errNotConfirmed: the lease is over.
var errNotConfirmed = fmt.Errorf("%w: a member has not been heard of", store.ErrNoLeader)

// errOpening: what the last leader has answered may not be shown here yet.
var errOpening = fmt.Errorf("%w: the first entry of its term is not confirmed yet", store.ErrNoLeader)

// confirmed returns the revision up to which everything has been answered, at a
// moment after the call.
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

// leaseLocked reports whether all members of the term have been heard of for long
// enough ago that none of them follows another by now.
func (h *History) leaseLocked(now time.Time) bool {
	h.runLocked(now)
	for name := range h.members {
		if f := h.followers[name]; f == nil || now.Sub(f.lease) >= h.cfg.Lease {
			return false
		}
	}
	return true
}

// confirmLocked shows what enough members have.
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
