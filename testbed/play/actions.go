package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/mootkube/moot/node/dashboard"
	"github.com/mootkube/moot/testbed"
	"github.com/mootkube/moot/testbed/harness"
)

// action is what a step can do.
type action struct {
	about  string // for --help
	object string // the kind of argument it needs
	on     bool   // it needs nodes
	kind   dashboard.Kind
	text   string // the text in the story: NODES, OBJECT, and a|b for singular and plural
	do     func(ctx context.Context, p *player, s step, nodes []string) error
}

// Kinds of argument that an action can need.
const (
	nodesObject   = "nodes"
	numberObject  = "a number of pods"
	timeObject    = "a time, such as 5s"
	commandObject = "a command"
	twoObject     = "nodes > nodes"
)

const (
	lostPercent = 20                    // of frames
	slowWrites  = 20                    // default writes per second
	lateBy      = 50 * time.Millisecond // default delay
)

// onDisks are the actions that need a separate disk for each node.
var onDisks = []string{"fill", "slow", "repair"}

var actions = map[string]action{
	"deploy":  {"deploy the web service, deployment/web, with that many pods, and start its clients", numberObject, true, dashboard.Change, "a web service with OBJECT pods is deployed", deploy},
	"run":     {"run a shell command on nodes", commandObject, true, dashboard.Change, "on NODES: OBJECT", runCommand},
	"wait":    {"wait", timeObject, false, "", "", wait},
	"crash":   {"power off nodes at the same moment", nodesObject, true, dashboard.Fault, "NODES loses|lose power", onNodes((*testbed.Cluster).Crash)},
	"kill":    {"kill the daemons of nodes; their pods keep running", nodesObject, true, dashboard.Fault, "the daemon|daemons of NODES is|are killed", onNodes((*testbed.Cluster).Kill)},
	"stop":    {"stop the daemons of nodes, as a service manager does", nodesObject, true, dashboard.Fault, "the daemon|daemons of NODES is|are stopped", onNodes((*testbed.Cluster).Stop)},
	"pause":   {"freeze nodes", nodesObject, true, dashboard.Fault, "NODES is|are paused", onNodes((*testbed.Cluster).Pause)},
	"wipe":    {"power off nodes and erase their disks", nodesObject, true, dashboard.Fault, "NODES loses|lose power and disk|disks", wipe},
	"start":   {"start nodes after crash, kill, stop or wipe", nodesObject, true, dashboard.Repair, "NODES starts|start again", start},
	"upgrade": {"upgrade nodes to the version under test, one by one", nodesObject, true, dashboard.Fault, "NODES is|are upgraded", upgrade},
	"resume":  {"resume paused nodes", nodesObject, true, dashboard.Repair, "NODES resumes|resume", onNodes((*testbed.Cluster).Resume)},
	"cut":     {"partition nodes from all others", nodesObject, true, dashboard.Fault, "the network separates NODES from all others", cut},
	"deafen":  {"A > B: drop all packets from A to B", twoObject, false, dashboard.Fault, "the network drops packets in one direction: OBJECT", deafen},
	"lose":    {"drop 20% of the packets of nodes", nodesObject, true, dashboard.Fault, "NODES loses|lose one in five packets", lose},
	"delay":   {"delay packets to and from nodes, with 20% jitter", nodesObject, true, dashboard.Fault, "packets to and from NODES take DELAY longer", delay},
	"heal":    {"end all partitions, packet loss and delays", "", false, dashboard.Repair, "the network is healed", heal},
	"fill":    {"fill the disks of nodes, leaving 4 MB free", nodesObject, true, dashboard.Fault, "the disk|disks of NODES is|are full", onNodes((*testbed.Cluster).Fill)},
	"slow":    {"limit the disks of nodes to a few writes per second", nodesObject, true, dashboard.Fault, "the disk|disks of NODES takes|take WRITES writes a second", slow},
	"repair":  {"undo fill and slow on all disks", "", false, dashboard.Repair, "all disks are repaired", repair},
}

// check rejects an invalid argument for the action.
func (a action) check(object string) error {
	switch a.object {
	case "":
		if object != "" {
			return errors.New("it takes no argument")
		}
	case nodesObject:
		return checkNodes(object)
	case twoObject:
		from, to, ok := strings.Cut(object, ">")
		if !ok {
			return fmt.Errorf("%q: want two sets of nodes, separated by >", object)
		}
		return errors.Join(checkNodes(from), checkNodes(to))
	case numberObject:
		if n, err := strconv.Atoi(object); err != nil || n < 1 || n > maxPods {
			return fmt.Errorf("%q: want 1 to %d pods", object, maxPods)
		}
	case timeObject:
		if d, err := time.ParseDuration(object); err != nil || d < 0 {
			return fmt.Errorf("%q is not a duration, such as 5s or 2m", object)
		}
	}
	return nil
}

func onNodes(do func(*testbed.Cluster, context.Context, ...string) error) func(context.Context, *player, step, []string) error {
	return func(ctx context.Context, p *player, _ step, nodes []string) error {
		return do(p.bed.Cluster, ctx, nodes...)
	}
}

func deploy(ctx context.Context, p *player, s step, nodes []string) error {
	if _, err := p.shell(ctx, nodes[0], harness.WebManifest(), "kubectl apply -f -"); err != nil {
		return err
	}
	_, err := p.shell(ctx, nodes[0], "", "kubectl scale deployment/web --replicas="+s.object)
	return err
}

func runCommand(ctx context.Context, p *player, s step, nodes []string) error {
	for _, node := range nodes {
		out, err := p.shell(ctx, node, "", s.object)
		if err != nil {
			return err
		}
		if !strings.Contains(out, s.says) {
			return fmt.Errorf("the output on %s does not contain %q: %q", node, s.says, out)
		}
	}
	return nil
}

func wait(ctx context.Context, _ *player, s step, _ []string) error {
	d, err := time.ParseDuration(s.object)
	if err != nil {
		return err
	}
	return pause(ctx, d)
}

func wipe(ctx context.Context, p *player, _ step, nodes []string) error {
	for _, node := range nodes {
		if err := p.bed.Wipe(ctx, node); err != nil {
			return err
		}
		p.wiped[node] = true
	}
	return nil
}

func start(ctx context.Context, p *player, _ step, nodes []string) error {
	bare := false
	for _, node := range nodes {
		bare = bare || p.wiped[node]
		delete(p.wiped, node)
	}
	if !bare {
		return p.bed.StartOnly(ctx, nodes...)
	}
	if err := p.bed.Start(ctx, nodes...); err != nil {
		return err
	}
	return p.bed.LoadWebImage(ctx) // the image is in no registry
}

// upgrade does on each node what a user does: stop the daemon, install, start it.
func upgrade(ctx context.Context, p *player, _ step, nodes []string) error {
	for _, node := range nodes {
		if slices.ContainsFunc(p.before, func(v nodeView) bool { return v.Name == node && isOn(v) }) {
			if err := p.bed.Stop(ctx, node); err != nil {
				return err
			}
		}
		if err := p.bed.Install(node, ""); err != nil {
			return err
		}
		if err := p.bed.Start(ctx, node); err != nil {
			return err
		}
	}
	return nil
}

func cut(ctx context.Context, p *player, _ step, nodes []string) error {
	others := p.bed.Others(nodes...)
	if len(others) == 0 {
		return errors.New("no node is left on the other side")
	}
	return p.bed.Cut(ctx, nodes, others)
}

func deafen(ctx context.Context, p *player, s step, _ []string) error {
	from, to, _ := strings.Cut(s.object, ">")
	senders, err := p.pick(from)
	if err != nil {
		return err
	}
	deaf, err := p.pick(to)
	if err != nil {
		return err
	}
	return p.bed.CutOneWay(ctx, without(senders, deaf), deaf)
}

func lose(ctx context.Context, p *player, _ step, nodes []string) error {
	return p.bed.Lose(ctx, lostPercent, nodes...)
}

func delay(ctx context.Context, p *player, s step, nodes []string) error {
	return p.bed.Delay(ctx, s.by, s.by/5, nodes...)
}

func slow(ctx context.Context, p *player, s step, nodes []string) error {
	return p.bed.SlowDown(ctx, s.writes, nodes...)
}

func repair(ctx context.Context, p *player, _ step, _ []string) error { return p.bed.Repair(ctx) }

func heal(ctx context.Context, p *player, _ step, _ []string) error { return p.bed.Heal(ctx) }
