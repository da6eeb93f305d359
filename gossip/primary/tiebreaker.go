package primary

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"
)

// TieBreaker selects the half that continues when a component splits evenly: one of the constants,
// or "node:NAME". It is a flag value.
type TieBreaker string

// The tie-breakers that name no node.
const (
	TieLeader  TieBreaker = "leader"
	TieWitness TieBreaker = "witness"
	TieNone    TieBreaker = "none"
)

const (
	tieNodePrefix  = "node:"
	witnessEvery   = 5 * time.Second
	witnessTimeout = 2 * time.Second
)

// Set parses a tie-breaker.
func (t *TieBreaker) Set(text string) error {
	name, isNode := strings.CutPrefix(text, tieNodePrefix)
	if (!isNode || name == "") && !slices.Contains([]TieBreaker{"", TieLeader, TieWitness, TieNone}, TieBreaker(text)) {
		return errors.New("must be leader, witness, none or node:NAME")
	}
	*t = TieBreaker(text)
	return nil
}

func (t *TieBreaker) String() string { return string(*t) }

// Type names the kind of value in a flag's help.
func (*TieBreaker) Type() string { return "string" }

// component builds a component with this tie-breaker. The leader breaks ties instead if the named
// node is not among the members, or if the witness has never answered.
func (t TieBreaker) component(members []Member, leader, witness string) Component {
	c := Component{Members: members}
	named := slices.IndexFunc(members, func(m Member) bool { return string(t) == tieNodePrefix+m.Name })
	switch {
	case t == TieNone:
	case t == TieWitness && witness != "":
		c.Witness = witness
	case named >= 0:
		c.Decider = members[named].ID
	case includes(members, leader):
		c.Decider = leader
	default:
		c.Decider = members[0].ID
	}
	return c
}

func (c Component) tieBreaker() TieBreaker {
	if c.Witness != "" {
		return TieWitness
	}
	for _, m := range c.Members {
		if m.ID == c.Decider {
			return TieBreaker(tieNodePrefix + m.Name)
		}
	}
	return TieNone
}

// Witness keeps one record on a machine outside the cluster.
type Witness interface {
	// Read returns the witness's ID and record. A witness that lost its disk has a new ID.
	Read(ctx context.Context) (id string, record Record, err error)
	// Replace stores next if the witness has this ID and its record is still of ballot seen.
	Replace(ctx context.Context, id string, seen Ballot, next Record) error
}

// watchWitness polls the witness, to learn its ID and to report a failure before a tie occurs.
func (a *Agent) watchWitness(ctx context.Context) {
	for a.cfg.Witness != nil && ctx.Err() == nil {
		ask, cancel := context.WithTimeout(ctx, witnessTimeout)
		id, _, err := a.cfg.Witness.Read(ask)
		cancel()
		a.mu.Lock()
		if a.witnessErr = err; err == nil {
			a.witnessID = id
		}
		a.mu.Unlock()
		wait(ctx, witnessEvery, nil)
	}
}
