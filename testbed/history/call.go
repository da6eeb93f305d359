package history

import (
	"fmt"
	"time"
)

// Op is the operation of a call.
type Op string

// Operations on an object. Update and Delete require a version.
const (
	Get    Op = "get"
	Create Op = "create"
	Update Op = "update"
	Delete Op = "delete"
)

// Outcome is the result of a call.
type Outcome string

const (
	// OK is a call that succeeded.
	OK Outcome = "ok"
	// Rejected is a call that the object's state did not allow: a conflict, an
	// object that exists already, or one that does not exist.
	Rejected Outcome = "rejected"
	// Unknown is a call without a response, or whose response does not show whether it was applied.
	Unknown Outcome = "unknown"
)

// Call is one request of a client and its result. All clients' times come from one monotonic clock.
type Call struct {
	Client int
	Node   string // the node that received the request
	Key    string // the object
	Op     Op
	// Base is the resourceVersion that an update or a delete requires.
	Base uint64
	// Value is what was written, read or deleted.
	Value string
	// Version is the resourceVersion that a successful call returned. A delete
	// returns none.
	Version    uint64
	Start, End time.Duration
	Outcome    Outcome
}

// String describes the call and its result.
func (c Call) String() string {
	what := string(c.Op)
	switch c.Op {
	case Create:
		what += fmt.Sprintf(" %q", c.Value)
	case Update:
		what += fmt.Sprintf(" %d to %q", c.Base, c.Value)
	case Delete:
		what += fmt.Sprintf(" %d", c.Base)
	}
	result := string(c.Outcome)
	switch {
	case c.Outcome != OK || c.Op == Delete:
	case c.Op == Get:
		result = fmt.Sprintf("%q, version %d", c.Value, c.Version)
	default:
		result = fmt.Sprintf("version %d", c.Version)
	}
	return fmt.Sprintf("%s: %s: %s", c.Node, what, result)
}

// Violation is a response that a single etcd could not have given.
type Violation struct {
	Rule string // the violated rule; the same text for all violations of it
	Key  string
	Text string // what was observed

	drawing *drawing
}

func (v Violation) String() string { return fmt.Sprintf("%s: %s: %s", v.Rule, v.Key, v.Text) }
