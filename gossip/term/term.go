// Package term has the rules by which the members that can reach each other elect one leader and
// keep one history. A term is the period in which one leader leads the same members.
//
// [Line] lists the terms of a history, and [Fork] finds where two histories diverge. [Member]
// decides who may campaign, who may promise to follow a candidate, and when the term may be opened.
// The package is pure: it uses no clock, disk or network. Package store keeps the histories and
// package history runs the protocol.
package term

import (
	"cmp"
	"fmt"

	"github.com/mootkube/moot/gossip/crdt"
)

// ID identifies a term. A candidate chooses a number above all that it knows. If two candidates
// choose the same number, their node numbers break the tie.
type ID struct {
	Number uint64
	Leader crdt.NodeNumber
}

// IsZero reports whether id is the zero ID, which means no term.
func (id ID) IsZero() bool { return id == ID{} }

// Compare orders terms: by number, then by leader.
func (id ID) Compare(other ID) int {
	return cmp.Or(cmp.Compare(id.Number, other.Number), cmp.Compare(id.Leader, other.Leader))
}

// After returns the ID of a new term of leader that is later than id.
func (id ID) After(leader crdt.NodeNumber) ID { return ID{Number: id.Number + 1, Leader: leader} }

// String returns the number and the leader's node number.
func (id ID) String() string { return fmt.Sprintf("%d@%d", id.Number, id.Leader) }
