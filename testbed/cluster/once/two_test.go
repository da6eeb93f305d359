package once

import (
	"bytes"
	"context"
	"crypto/rand"
	"os"
	"sync"

	"github.com/mootkube/moot/testbed"
	"github.com/mootkube/moot/testbed/harness"
)

// OnceTwo tests each tie-breaker on two nodes. It ends with the second node removed.
func OnceTwo(ctx context.Context, b *harness.Bed) error {
	w, err := newWitness(ctx, b)
	if err != nil {
		return err
	}
	defer func() { w.stop() }()
	return onceParts(ctx, b,
		oncePart{"the leader breaks the tie", (*onceBed).tieByLeader},
		oncePart{"a planned stop keeps pods", (*onceBed).plannedStop},
		oncePart{"a named node breaks the tie", (*onceBed).tieByNode},
		oncePart{"with a witness either node may be lost", w.part((*onceBed).eitherLost)},
		oncePart{"with a witness one side of a partition continues", w.part((*onceBed).oneSideWins)},
		oncePart{"a tie waits for an unreachable witness", w.part(func(o *onceBed, ctx context.Context) error { return o.witnessAway(ctx, w) })},
		oncePart{"without a tie-breaker pods wait for moot remove", (*onceBed).tieByNobody})
}

// breakTiesBy restarts the daemons, one by one, with flags that choose a tie-breaker.
func (o *onceBed) breakTiesBy(want string, flags ...string) harness.Step {
	return func(ctx context.Context) error {
		if m, err := o.Membership(ctx, o.Nodes[0]); err != nil || want == "witness" && m.RunOnce.TieBreaker == want {
			return err
		}
		if err := o.UseDaemon(append([]string{"moot", "up"}, flags...)...); err != nil {
			return err
		}
		for _, node := range o.Nodes {
			if err := harness.InTurn(ctx, o.stop(node), o.start(node), o.waitHealthy); err != nil {
				return err
			}
		}
		return o.tieBreakerIs(want)(ctx)
	}
}

func (o *onceBed) tieBreakerIs(want string) harness.Step {
	return o.Reports("the tie-breaker "+want, func(s testbed.RunOnce) bool { return s.Primary && s.TieBreaker == want }, o.Nodes...)
}

// onlySurvivor checks that winner keeps running pods without loser, but not the other way round.
func (o *onceBed) onlySurvivor(ctx context.Context, winner, loser string) error {
	sets, ids := o.onePerNode()
	return harness.InTurn(ctx,
		o.tieBreakerIs("node:"+winner), o.launch(sets...),
		o.isolate(loser), o.moved([]string{winner}, ids...), o.Component(winner), o.Outside(loser),
		o.heal, o.waitHealthy, o.tieBreakerIs("node:"+winner),
		o.crash(winner), o.Outside(loser), o.stayDown(ids...),
		o.start(winner), o.waitHealthy, o.runOn(o.Nodes, ids...))
}

func (o *onceBed) tieByLeader(ctx context.Context) error {
	leader, follower, err := o.roles(ctx)
	if err != nil {
		return err
	}
	return o.onlySurvivor(ctx, leader, follower)
}

// tieByNode uses the node that restarts last as the tie-breaker, so it is not the leader.
func (o *onceBed) tieByNode(ctx context.Context) error {
	choice := "node:" + o.Nodes[1]
	if err := o.breakTiesBy(choice, "--tie-breaker="+choice)(ctx); err != nil {
		return err
	}
	return o.onlySurvivor(ctx, o.Nodes[1], o.Nodes[0])
}

func (o *onceBed) tieByNobody(ctx context.Context) error {
	sets, ids := o.onePerNode()
	last, lost := o.Nodes[0], o.Nodes[1]
	return harness.InTurn(ctx,
		o.breakTiesBy("none", "--tie-breaker=none"), o.launch(sets...),
		o.isolate(lost), o.Outside(o.Nodes...), o.stayDown(ids...), o.heal, o.waitHealthy, o.runOn(o.Nodes, ids...),
		o.crash(lost), o.Outside(last), o.stayDown(ids...),
		o.inject("remove", func(ctx context.Context, nodes ...string) error {
			_, err := o.On(ctx, last, nil, append([]string{"moot", "remove"}, nodes...)...)
			return err
		}, lost),
		o.moved([]string{last}, ids...), o.Component(last))
}

func (o *onceBed) eitherLost(ctx context.Context) error {
	leader, follower, err := o.roles(ctx)
	if err != nil {
		return err
	}
	sets, ids := o.onePerNode()
	steps := []harness.Step{o.launch(sets...)}
	for _, victim := range []string{follower, leader} {
		steps = append(steps, o.crash(victim), o.moved(o.Others(victim), ids...), o.start(victim), o.waitHealthy, o.tieBreakerIs("witness"))
	}
	return harness.InTurn(ctx, steps...)
}

func (o *onceBed) oneSideWins(ctx context.Context) error {
	sets, ids := o.onePerNode()
	if err := harness.InTurn(ctx, o.launch(sets...), o.isolate(o.Nodes[0]), o.lasts(pastReplacement), o.moved(o.Nodes, ids...)); err != nil {
		return err
	}
	winner := o.log.latest(ids[0], o.Nodes).Node
	return harness.InTurn(ctx,
		o.runOn([]string{winner}, ids...), o.Component(winner), o.Outside(o.Others(winner)...),
		o.heal, o.waitHealthy, o.runOn([]string{winner}, ids...), o.tieBreakerIs("witness"))
}

func (o *onceBed) witnessAway(ctx context.Context, w *witness) error {
	sets, ids := o.onePerNode()
	if err := o.launch(sets...)(ctx); err != nil {
		return err
	}
	w.stop()
	if err := harness.InTurn(ctx, o.isolate(o.Nodes[0]), o.Outside(o.Nodes...), o.stayDown(ids...)); err != nil {
		return err
	}
	w.restart(ctx)
	return harness.InTurn(ctx, o.runOn(o.Nodes, ids...), o.heal, o.waitHealthy, o.runOn(o.Nodes, ids...))
}

// witness runs moot witness on a separate machine.
type witness struct {
	bed     *harness.Bed
	machine *testbed.Machine
	token   string
	stop    func() // returns when the process has ended
}

// newWitness starts a witness, which the caller stops.
func newWitness(ctx context.Context, b *harness.Bed) (*witness, error) {
	m, err := b.Machine(ctx, "witness")
	if err != nil {
		return nil, err
	}
	w := &witness{bed: b, machine: m, token: rand.Text()}
	if err := os.WriteFile(b.Shared("witness.token"), []byte(w.token), 0o600); err != nil {
		return nil, err
	}
	w.restart(ctx)
	return w, nil
}

// restart starts the process of a witness that is stopped.
func (w *witness) restart(ctx context.Context) {
	ctx, cancel := context.WithCancel(ctx)
	var process sync.WaitGroup
	process.Go(func() {
		var out bytes.Buffer
		argv := []string{"moot", "witness", "--listen=:7445", "--data-dir", w.bed.Shared("witness"), "--token-file", w.bed.Shared("witness.token")}
		code, err := w.machine.Exec(ctx, testbed.Command{Argv: argv, Stdout: &out, Stderr: &out})
		if ctx.Err() == nil {
			w.bed.Printf("the witness ended with status %d (%v): %s", code, err, &out)
		}
	})
	w.stop = func() { cancel(); process.Wait() }
}

// part wraps try so that the nodes are first configured to use the witness.
func (w *witness) part(try func(*onceBed, context.Context) error) func(*onceBed, context.Context) error {
	return func(o *onceBed, ctx context.Context) error {
		if err := o.breakTiesBy("witness", "--witness", harness.HostPort(w.machine.Addr.String(), 7445), "--witness-token", w.token)(ctx); err != nil {
			return err
		}
		return try(o, ctx)
	}
}
