package primary

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/mootkube/moot/gossip/wake"
)

const (
	renewEvery = 500 * time.Millisecond
	voteEvery  = time.Second // while this side is not primary
	// leaseRounds is how many requests it takes to read a member's clock, have all members
	// confirm, and return the reading as a lease.
	leaseRounds = 3
)

// leader runs ballots for the members that are connected to this node.
type leader struct {
	agent   *Agent
	wake    wake.Signal
	hurried atomic.Bool

	// Only run uses these fields.
	attempted Ballot                 // the last ballot that this leader proposed
	lost      map[string]*lostMember // absent and stalled members, by ID

	mu        sync.Mutex
	followers map[string]*follower // by ID
}

func newLeader(a *Agent) *leader {
	return &leader{agent: a, wake: wake.New(), followers: map[string]*follower{}}
}

func (l *leader) run(ctx context.Context) {
	for ctx.Err() == nil {
		r := l.roster()
		if len(r.followers) == 0 {
			wait(ctx, time.Hour, l.wake)
		} else if err := l.lead(ctx, r); err != nil {
			l.agent.cfg.Log.Debug("no primary component", "err", err)
			wait(ctx, voteEvery, l.wake)
		}
	}
}

// lead runs one ballot. It returns nil when the next one is due.
func (l *leader) lead(ctx context.Context, r roster) error {
	// Vote once without promises, so that a side that is not primary does not keep writing to disk.
	answers, err := l.askAll(ctx, r.followers, msgQuery, request{})
	if err != nil {
		return err
	}
	vote, err := l.vote(ctx, r, answers)
	if err != nil {
		_, _ = l.askAll(ctx, r.followers, msgQuery, request{Why: explain(err, r, answers)}) // the next vote tells them again
		return err
	}
	ballot := Ballot{Number: vote.record.Ballot.Number + 1, Leader: l.agent.cfg.Self.ID}
	for i := range answers {
		ballot.Number = max(ballot.Number, answers[i].Promised.Number+1)
	}
	promises, err := l.askAll(ctx, r.followers, msgPromise, request{Ballot: ballot})
	if err != nil {
		return err
	}
	record, err := l.propose(ctx, r, ballot, promises)
	if err != nil {
		return err
	}
	accepted, err := l.askAll(ctx, r.followers, msgAccept, request{Ballot: ballot, Record: record, Warning: l.compareSettings(r)})
	if err != nil {
		return err
	}
	l.agent.cfg.Log.Info("primary component formed", "members", names(record.Newest().Members), "absent", names(record.Absent), "ballot", ballot.Number)
	return l.renew(ctx, r, record, promises, accepted)
}

func explain(err error, r roster, answers []answer) string {
	missing := names(without(r.registered, membersOf(reportsOf(answers))))
	return fmt.Sprintf("%v; bring the others back, or if all of them are off for good and no node has joined them, run: moot remove %s", err, strings.Join(missing, " "))
}

// wonVote is the result of a successful vote, on which the proposal is based.
type wonVote struct {
	record  Record // the newest
	witness string // ID of the witness that has to agree; empty: none
	seen    Ballot // of the witness's record
}

func (l *leader) vote(ctx context.Context, r roster, answers []answer) (v wonVote, err error) {
	for i := range answers {
		if answers[i].Record.Newer(v.record) {
			v.record = answers[i].Record
		}
	}
	present := membersOf(reportsOf(answers))
	if v.witness, err = v.record.Vote(present, r.registered); err != nil || v.witness == "" {
		return v, err
	}
	const tie = "this side has half of the members that were last primary"
	if l.agent.cfg.Witness == nil {
		return v, fmt.Errorf("%s, and %s lacks the setting witness", tie, l.agent.cfg.Self.Name)
	}
	ctx, cancel := context.WithTimeout(ctx, witnessTimeout)
	defer cancel()
	id, stored, err := l.agent.cfg.Witness.Read(ctx)
	if err != nil {
		return v, fmt.Errorf("%s: %w", tie, err)
	}
	if v.seen = stored.Ballot; stored.Newer(v.record) {
		v.record = stored
	}
	needed, err := v.record.Vote(present, r.registered)
	switch {
	case id != v.witness || needed != "" && needed != id:
		return v, errors.New(tie + ", and the witness has lost its data or is another one")
	case err != nil:
		return v, errors.New(tie + ", and the witness has chosen the other side")
	}
	return v, nil
}

// propose repeats the vote, revokes fenced members and asks the witness if necessary. It returns
// the record for the members to store.
func (l *leader) propose(ctx context.Context, r roster, ballot Ballot, promises []answer) (Record, error) {
	cfg := &l.agent.cfg
	vote, err := l.vote(ctx, r, promises)
	if err != nil {
		return Record{}, err
	}
	base, reports := vote.record, reportsOf(promises)
	if base.Ballot.Compare(ballot) >= 0 {
		return Record{}, errOldBallot
	}
	// Their frozen pods must not be thawed. And a virtual machine that was paused together with its
	// clock still considers its lease valid.
	var fenced []*follower
	for i, m := range reports {
		if base.MustRevoke(m) {
			fenced = append(fenced, r.followers[i])
		}
		if !r.upgraded {
			reports[i].Pins = nil
		}
	}
	if _, err := l.askAll(ctx, fenced, msgRevoke, request{Ballot: ballot}); err != nil {
		return Record{}, err
	}
	component := cfg.TieBreaker.component(base.Staying(reports), cfg.Self.ID, cmp.Or(r.witness, base.Newest().Witness))
	record := base.Attempt(ballot, component, reports, r.registered, l.trackLeases(base, ballot, promises, r.registered))
	if vote.witness != "" {
		ctx, cancel := context.WithTimeout(ctx, witnessTimeout)
		defer cancel()
		err = cfg.Witness.Replace(ctx, vote.witness, vote.seen, record)
	}
	return record, err
}

// renew hands out leases and identities until the record is out of date.
func (l *leader) renew(ctx context.Context, r roster, record Record, promises, last []answer) error {
	defer l.renewFences(ctx, r)()
	confirmed := promises // all members have answered again since these answers
	for rounds := leaseRounds; ; rounds-- {
		grants := record.Grants(reportsOf(last))
		var offers []func()
		for _, m := range l.lost {
			offers = append(offers, m.beginRound())
		}
		answers, err := l.ask(ctx, r.followers, msgRenew, func(i int) request {
			return request{Ballot: record.Ballot, Lease: confirmed[i].Clock, Granted: grants[confirmed[i].ID]}
		})
		if err != nil {
			return err
		}
		confirmed, last = last, answers
		for _, confirm := range offers {
			confirm()
		}
		pause := renewEvery
		for _, m := range l.lost {
			pause = min(pause, m.unchangedFor(record, l.agent.cfg.Clock()))
		}
		if pause <= 0 || !slices.EqualFunc(promises, answers, samePlace) {
			return nil
		}
		if rounds <= 1 {
			wait(ctx, pause, l.wake)
		}
		if l.hurried.Swap(false) {
			rounds = leaseRounds + 1
		}
		if ctx.Err() != nil || !r.equal(l.roster()) {
			return nil
		}
	}
}

// samePlace reports whether two answers of a member lead to the same entry in a record.
func samePlace(before, now answer) bool {
	return before.Leaving == now.Leaving && (!before.Parks() || now.Parks()) && slices.Equal(before.Pins, now.Pins)
}

func (l *leader) compareSettings(r roster) string {
	cfg := &l.agent.cfg
	for _, f := range r.followers {
		if f.TieBreaker != cfg.TieBreaker {
			return fmt.Sprintf("the tie-breaker is %s on %s and %s on %s; the first applies while %[2]s leads: set the same on all nodes",
				cfg.TieBreaker, cfg.Self.Name, f.TieBreaker, f.Name)
		}
	}
	return ""
}
