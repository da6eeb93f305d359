package gossip

import (
	"net/netip"
	"time"

	"github.com/mootkube/moot/gossip/crdt"
)

// State is a member's state as this node sees it.
type State string

// The states of a member. Suspect is this node's local view; the whole cluster agrees on the
// others.
const (
	StateAlive      State = "alive"
	StateSuspect    State = "suspect"    // silent; may be back at any moment
	StateRestarting State = "restarting" // announced a restart; its pods stay until Member.Until
	StateStalled    State = "stalled"    // its daemon would count as dead, but its machine answers pings
	StateDead       State = "dead"       // declared dead, or never seen since this node started
	StateLeft       State = "left"       // left the cluster or was removed
)

// Member is one node of the cluster, this one included, as this node sees it.
type Member struct {
	Name      string          `json:"name"`
	Number    crdt.NodeNumber `json:"number"`
	Origin    crdt.Origin     `json:"origin"`
	StartTime crdt.Timestamp  `json:"birth"`
	Addr      netip.AddrPort  `json:"addr"` // of the gossip port
	API       netip.AddrPort  `json:"api"`
	Version   string          `json:"version"`
	State     State           `json:"state"`
	Since     time.Time       `json:"since"`          // when State began, by this node's clock
	Until     time.Time       `json:"until,omitzero"` // end of the announced restart window
	// Silent is the time since which the daemon of a suspect, stalled or dead member has been silent.
	Silent time.Time `json:"silent,omitzero"`
	Self   bool      `json:"self,omitempty"`
	NoPods bool      `json:"noPods,omitempty"` // its kubelet is down
	// Reachable is set for a suspect or stalled member whose machine answers this node's own pings.
	// Its pods can then be reached from here.
	Reachable bool `json:"reachable,omitempty"`
	// Unheard is set for a stalled or dead member whose daemon this node has not seen since it started.
	Unheard bool `json:"unheard,omitempty"`
	// History is set if the member's version supports the shared history.
	History bool `json:"history,omitempty"`
}

// Live reports whether the member is alive, suspect or restarting. A stalled member is not
// live: its pods run, but its daemon takes part in nothing.
func (m Member) Live() bool {
	return m.State == StateAlive || m.State == StateSuspect || m.State == StateRestarting
}

// RunsOlderVersion reports whether the member is live and runs a version without the shared history.
func (m Member) RunsOlderVersion() bool { return m.Live() && !m.History }
