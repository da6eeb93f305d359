package gossip

import (
	"sync"
	"time"

	"github.com/mootkube/moot/gossip/crdt"
)

// link holds the state of the replication streams between this node and one peer.
type link struct {
	name string
	poke func() // wakes the membership loop

	mu sync.Mutex

	// The stream on which this node tails the peer.
	wanted    bool   // the stream should be open
	connected bool   // the stream is open
	behind    bool   // the peer has dropped tombstones that this node never saw
	broken    bool   // the stream was lost, or the peer refuses connections
	heard     uint64 // counts reads of data from the peer
	batches   uint64 // counts applied batches of the peer's changes
	waiting   bool   // this node has paused reading
	contact   time.Time
	err       string
	roundTrip time.Duration
	lastTrip  time.Duration // the measurement before roundTrip
	offset    time.Duration // the peer's clock minus ours
	said      seniority     // as reported by the peer
	saidAt    time.Time

	// The stream on which the peer tails this node.
	followers int

	pingsLost bool // its daemon is alive, but its fence does not answer

	vector   crdt.Vector // the peer's last known version vector
	digest   string      // of the peer's content
	digestOf crdt.Vector // the version vector that digest belongs to
	differs  bool        // the last digests that belonged to the same version vector differed

	// Used by the membership loop.
	seen   uint64        // the value of heard at the last check
	silent time.Duration // how long heard has not changed
}

// recordActivity records that data from the peer has arrived.
func (l *link) recordActivity() {
	l.mu.Lock()
	l.heard++
	l.contact = time.Now()
	l.mu.Unlock()
}

// Applied records that batches of the peer's changes have been applied.
func (l *link) Applied(batches uint64) {
	l.mu.Lock()
	l.batches += batches
	l.mu.Unlock()
}

// markBehind records that the peer refuses this node because it is too far behind. It reports
// whether this is new.
func (l *link) markBehind() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	news := !l.behind
	l.behind = true // until a heartbeat says that the peer sends changes
	return news
}

func (l *link) isBehind() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.behind
}

// appliedBatches returns how many of the peer's batches this node has applied.
func (l *link) appliedBatches() uint64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.batches
}

// Learn records that the peer has the changes in v.
func (l *link) Learn(v crdt.Vector) {
	if len(v) == 0 {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.vector == nil {
		l.vector = make(crdt.Vector, len(v))
	}
	l.vector.Join(v)
}

// knownVector returns a copy of the peer's last known version vector.
func (l *link) knownVector() crdt.Vector {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.vector.Clone()
}

// setSeniority records the seniority that the peer reported.
func (l *link) setSeniority(s seniority) {
	l.mu.Lock()
	l.said, l.saidAt = s, time.Now()
	l.mu.Unlock()
}

// seniority returns the peer's current seniority. It is zero if the daemon with this start time has
// not reported one.
func (l *link) seniority(startTime crdt.Timestamp, now time.Time) seniority {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.said.startTime != startTime {
		return seniority{}
	}
	return seniority{startTime: startTime, age: l.said.age + now.Sub(l.saidAt)}
}

// toLocalTime converts a time from the peer's clock to this node's clock, using the measured offset. It
// ignores fractions of a second, which change with every measurement.
func (l *link) toLocalTime(t time.Time) time.Time {
	l.mu.Lock()
	defer l.mu.Unlock()
	return t.Add(-l.offset.Truncate(time.Second))
}

// up records that the stream to the peer is open.
func (l *link) up() {
	l.mu.Lock()
	changed := !l.connected
	l.connected, l.broken, l.err = true, false, ""
	l.heard++
	l.contact = time.Now()
	l.mu.Unlock()
	if changed {
		l.poke()
	}
}

// down records that the stream has ended. If the peer answered with a refusal, the stream does not
// count as broken.
func (l *link) down(err error, answered bool) {
	l.mu.Lock()
	l.connected = false
	l.broken = !answered
	if err != nil {
		l.err = err.Error()
	}
	l.mu.Unlock()
	l.poke()
}

// count records that the peer opened or closed streams to tail this node.
func (l *link) count(delta int) {
	l.mu.Lock()
	l.followers += delta
	l.mu.Unlock()
}

// streams reports whether a stream is open in either direction.
func (l *link) streams() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.connected || l.followers > 0
}

// want sets whether the stream should be open.
func (l *link) want(w bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.wanted = w
	if !w {
		l.broken, l.err = false, ""
	}
}

// Pause records that this node has paused reading, so the silence is not the peer's fault.
func (l *link) Pause(p bool) {
	l.mu.Lock()
	l.waiting = p
	l.mu.Unlock()
}

func (l *link) setPingsLost(lost bool) {
	l.mu.Lock()
	l.pingsLost = lost
	l.mu.Unlock()
}

// slack returns how much longer than usual this node waits for the peer. A call takes three round
// trips, and a lost segment costs more than one.
func (l *link) slack() time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.slackLocked()
}

func (l *link) slackLocked() time.Duration {
	const trips, most = 4, 4 * time.Second
	// One slow answer is no slow link.
	return min(trips*min(l.roundTrip, l.lastTrip), most).Truncate(checkEvery)
}

// look returns the stream's evidence about the peer. elapsed is the time since the last check.
// Silence counts only while this node runs, so a node that was paused does not blame its peers.
func (l *link) look(elapsed time.Duration) evidence {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.heard != l.seen || l.waiting {
		l.seen, l.silent = l.heard, 0
	} else {
		l.silent += elapsed
	}
	if !l.wanted || l.heard == 0 {
		return evidence{}
	}
	return evidence{known: l.connected || l.broken, broken: l.broken, silent: l.silent, slack: l.slackLocked()}
}

// evidence is what a replication stream shows about a peer's liveness.
type evidence struct {
	known  bool // there is, or just was, a stream
	broken bool // it was reset, or the peer cannot be reached
	silent time.Duration
	slack  time.Duration // see [link.slack]
	gone   bool          // a direct call has shown that the peer is dead, whatever the stream shows
}
