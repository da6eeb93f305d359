package ports

import "errors"

// Mode selects how LoadBalancer Services get addresses. It is a flag value.
type Mode string

// The modes.
const (
	Auto  Mode = "auto"  // derived from the node's other settings; a [Reserver] needs one of the other two
	Nodes Mode = "nodes" // Services use this node's address, and those of other nodes in this mode
	None  Mode = "none"  // Services do not use this node's address
)

// String returns the mode's name.
func (m *Mode) String() string { return string(*m) }

// Type names the values of the flag.
func (m *Mode) Type() string { return "auto|nodes|none" }

// Set parses a mode.
func (m *Mode) Set(s string) error {
	if Mode(s) != Auto && Mode(s) != Nodes && Mode(s) != None {
		return errors.New("must be auto, nodes or none; addresses go into load-balancer-pool")
	}
	*m = Mode(s)
	return nil
}
