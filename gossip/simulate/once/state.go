package once

import (
	"iter"
	"math/bits"
)

const maxNodes = 4

// set has a bit for each node.
type set uint8

func only(i int) set { return 1 << i }

func (s set) has(i int) bool { return s&only(i) != 0 }

func (s set) first() int { return bits.TrailingZeros8(uint8(s)) }

func (s set) all() iter.Seq[int] {
	return func(yield func(int) bool) {
		for rest := s; rest != 0; rest &= rest - 1 {
			if !yield(rest.first()) {
				return
			}
		}
	}
}

// ballot is an even number between steps, which leaves room to insert a new ballot anywhere. Zero means
// no ballot.
type ballot uint8

// record stands for a primary.Record.
type record struct {
	content uint16 // index in model.contents
	ballot  ballot
	formed  bool
}

type status uint8

const (
	up status = iota
	noDaemon
	stalled
	paused
	frozen
	off
	removed
)

// phase is the stage of a ballot. It also gives the kind of the requests in that stage.
type phase uint8

const (
	idle phase = iota
	askingWitness
	accepting
	renewing
)

// stream is a member's connection with the leader of the ballot that it has promised.
type stream struct {
	attempt record
	members set
	request phase // the request in flight
	granted bool  // by that request
	leaving bool  // the value reported with the promise
	pins    bool  // likewise
	stale   uint8 // number of upcoming requests whose lease has already expired
}

// leadership is a leader's in-memory state, apart from its own stream.
type leadership struct {
	phase   phase
	seen    ballot // the ballot read from the witness
	waiting set    // members that have not answered yet
	holders set    // members that run the identity, according to their last answers
	pinners set    // members that report a pin, likewise
	parked  set    // parked members, according to their promises
}

type node struct {
	record   record
	stream   stream
	lead     leadership
	promised ballot
	status   status

	leaving, left    bool
	runs, disarmed   bool
	suspended        bool // the fence has frozen its pod
	direct           bool // its fence has a lease from the leader
	wantsPin, pinned bool // the annotation, and whether the node relies on its pin

	expiredFor set // these nodes have not answered since this one's timeout
	overdue    bool
}

func (n *node) holds() bool { return (n.runs || n.suspended) && !n.pinned }

func (n *node) parks() bool { return n.holds() && (n.disarmed || n.leaving) }

func (n *node) thaw() { n.runs, n.suspended = n.runs || n.suspended, false }

func (n *node) stopDaemon() {
	n.status, n.stream, n.lead, n.leaving, n.left = noDaemon, stream{}, leadership{}, false, false
}

func (n *node) powerOff() {
	n.stopDaemon()
	n.status, n.runs, n.suspended, n.disarmed, n.overdue = off, false, false, true, false
	n.direct = false
}

// disks counts the disks that each machine has lost. IDs derive from it.
type disks struct {
	nodes   [maxNodes]uint8
	witness uint8
}

type state struct {
	nodes       [maxNodes]node
	witness     record
	disks       disks
	witnessDown bool
	partitioned set // the nodes that are partitioned from node 0
	faults      uint8
	disturbed   bool // a fence has stopped a pod, although all stops were planned
	needless    bool // a fence has stopped a pod that nobody could replace
	hasty       bool // a fence has killed a pod that was not revoked
}

func (s *state) where(test func(*node) bool) (found set) {
	for i := range s.nodes {
		if test(&s.nodes[i]) {
			found |= only(i)
		}
	}
	return found
}

func (s *state) registered() set { return s.where(func(n *node) bool { return n.status != removed }) }

func (s *state) running() set { return s.where(func(n *node) bool { return n.runs }) }

func (s *state) leaders() set { return s.where(func(n *node) bool { return n.lead.phase != idle }) }

func (s *state) side(i int) set {
	if s.partitioned.has(i) {
		return s.partitioned
	}
	return ^s.partitioned
}

// reachable returns the daemons that answer on a node's side.
func (s *state) reachable(i int) set {
	return s.side(i) & s.where(func(n *node) bool { return n.status == up })
}

// connected returns the nodes that have a stream in the ballot that a node has promised.
func (s *state) connected(i int) set {
	return s.where(func(n *node) bool { return n.stream.members != 0 && n.promised == s.nodes[i].promised })
}

// served reports whether a node's ballot has a leader and all members are connected.
func (s *state) served(i int) bool {
	members := s.nodes[i].stream.members
	return members&s.leaders() != 0 && s.connected(i)&s.reachable(i) == members
}

// renumber keeps only the order of the ballots.
func (s *state) renumber() {
	ballots := [4*maxNodes + 1]*ballot{&s.witness.ballot}
	for i := range s.nodes {
		n := &s.nodes[i]
		ballots[4*i+1], ballots[4*i+2], ballots[4*i+3], ballots[4*i+4] = &n.promised, &n.record.ballot, &n.stream.attempt.ballot, &n.lead.seen
	}
	used := uint64(1)
	for _, t := range ballots {
		used |= 1 << *t
	}
	for _, t := range ballots {
		*t = ballot(2 * bits.OnesCount64(used&(1<<*t-1)))
	}
}
