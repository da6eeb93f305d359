package model

const (
	maxNodes = 4
	maxTerms = 16 // term 0 is none
)

// status of a node.
const (
	running = iota
	paused
	down
)

// Roles of a node.
const (
	follower = iota
	candidate
	leader
)

// node is the state of a node. Its log and the newest term that it promised are
// on disk.
type node struct {
	log      log
	promised uint8
	status   uint8
	role     uint8
	dead     set // the nodes that it considers dead
	members  set // of the term: a candidate's promises so far, a leader's members
	// left lists the members that follow another term while the leader's lease on them is still
	// valid. That happens only if a rule is left out.
	left set
	// promises are a candidate's copies of its members' logs. It merges these, though
	// a member may follow a later term by then.
	promises [maxNodes]log
}

// state is the state of all nodes and links, plus the history that the properties need. Nodes are
// numbered by age: 0 has been running longest. Terms are numbered in order. The struct has no
// padding, so it can be hashed as one block.
type state struct {
	nodes    [maxNodes]node
	takeover [maxTerms]termSet // the terms that each term took over when it began
	leaders  [maxTerms]uint8   // of the promised terms
	faults   uint16            // number of faults that may still happen
	began    uint16            // number of terms begun, used for names
	links    uint8             // one bit per working link
	started  uint8             // writes that have been started
	acked    set               // writes that have been acknowledged
	broken   Property

	// names of the terms in traces: the order in which they began.
	names [maxTerms]uint8

	// Of each write:
	replaced [maxWrites]uint8 // the write whose version it replaced, +1
	members  [maxWrites]set   // of its leader's term when it was executed
	holders  [maxWrites]set   // the nodes that had it when it was acknowledged
	// confirmed are the members that stored it in its leader's term, for ConfirmAll.
	confirmed [maxWrites]set
}

// link is the bit of the link between two nodes.
func link(i, j int) uint8 {
	if i < j {
		i, j = j, i
	}
	return 1 << (i*(i-1)/2 + j)
}

func (s *state) connected(i, j int) bool { return s.links&link(i, j) != 0 }

// all returns the set of all nodes.
func (m *model) all() set { return 1<<m.Nodes - 1 }

func (m *model) allLinks() uint8 { return 1<<(m.Nodes*(m.Nodes-1)/2) - 1 }

// reachable returns the nodes that i reaches directly or indirectly, including i. A node that is
// not running reaches none.
func (m *model) reachable(s *state, i int) set {
	if s.nodes[i].status != running {
		return 0
	}
	reached, todo := set(0).with(i), set(0).with(i)
	for todo != 0 {
		next := set(0)
		for a := range m.Nodes {
			if todo.has(a) {
				next |= m.neighbours(s, a)
			}
		}
		todo = next &^ reached
		reached |= next
	}
	return reached
}

// neighbours returns the nodes that the running node i reaches directly.
func (m *model) neighbours(s *state, i int) set {
	near := set(0).with(i)
	for j := range m.Nodes {
		if j != i && s.connected(i, j) && s.nodes[j].status == running {
			near = near.with(j)
		}
	}
	return near
}

// detectable returns the nodes that i's failure detector can see.
func (m *model) detectable(s *state, i int) set {
	if m.Without == DetectPaths && s.nodes[i].status == running {
		return m.neighbours(s, i)
	}
	return m.reachable(s, i)
}

// alive returns the nodes that i considers alive.
func (m *model) alive(s *state, i int) set { return m.all() &^ s.nodes[i].dead }
