package node

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"time"

	utilnet "k8s.io/apimachinery/pkg/util/net"

	"github.com/mootkube/moot/gossip"
	"github.com/mootkube/moot/gossip/wake"
	"github.com/mootkube/moot/node/control"
	"github.com/mootkube/moot/node/pki"
	"github.com/mootkube/moot/sched"
	"github.com/mootkube/moot/sched/nodes"
)

// tenureRetry is the delay after a tenure failed.
const tenureRetry = time.Second

// leaderComponent runs the controllers and the scheduler, one tenure after another, while this node
// is the leader.
func (n *Node) leaderComponent(keys *pki.Bundle, exits *sched.Exits, r *replica, nodePorts utilnet.PortRange) (component, error) {
	agent := r.agent
	cfg := n.tenureConfig(keys, exits, agent)
	cfg.Remove = func(ctx context.Context, name string) error { // called when the member's machine no longer exists
		if err := agent.CheckDead(ctx, name); err != nil {
			return err
		}
		return agent.Remove(ctx, name)
	}
	cfg.NodePorts = nodePorts
	if err := cfg.CheckArgs(); err != nil {
		return component{}, err
	}
	pauses, err := sched.WatchPauses(cfg.MaxPause)
	if err != nil {
		return component{}, fmt.Errorf("watch for pauses: %w", err)
	}
	cfg.Awake = pauses.Awake
	return component{name: "controllers", stopWithin: slowStop, run: func(ctx context.Context, ready func()) error {
		ready() // most members never lead
		watched := make(chan struct{})
		go func() {
			defer close(watched)
			pauses.Run(ctx)
		}()
		defer func() { <-watched }()
		changed, cancel := agent.Subscribe()
		defer cancel()
		for {
			if !awaitLeading(ctx, agent, changed) {
				return nil
			}
			cfg.Tenure++
			if err := n.runTenure(ctx, r, cfg); err != nil {
				n.log.Error("tenure failed; retrying", "tenure", cfg.Tenure, "err", err)
				if !wake.Sleep(ctx, tenureRetry) {
					return nil
				}
			}
		}
	}}, nil
}

// runTenure runs one tenure. It returns when this node is no longer the leader, when the controllers
// need a restart, when ctx ends, or when the tenure fails.
func (n *Node) runTenure(ctx context.Context, r *replica, cfg sched.Config) error {
	agent := r.agent
	tenure, end := context.WithCancel(ctx)
	defer end()
	changed, cancel := agent.Subscribe()
	defer cancel()
	sideChanged, cancelSide := r.once.agent.Subscribe()
	defer cancelSide()
	toTenure := wake.New()
	var outdated func() bool
	cfg.Component, outdated = r.once.forTenure(toTenure)
	watched := make(chan struct{})
	go func() {
		defer close(watched)
		defer end()
		for leads(agent) && !outdated() {
			select {
			case <-changed:
			case <-sideChanged:
				toTenure.Fire()
			case <-tenure.Done():
				return
			}
		}
	}()
	defer func() { end(); <-watched }()
	// Catch up first: controllers that act on stale state would undo newer changes.
	if err := agent.CatchUp(tenure); err != nil && tenure.Err() == nil {
		n.log.Warn("could not catch up with the other members; leading anyway", "err", err)
	}
	if tenure.Err() != nil {
		return nil
	}
	changes, stop := agent.Subscribe()
	defer stop()
	cfg.Changed = changes
	defer n.board.update(func(s *control.Status) { s.Leading = nil })
	err := sched.Run(tenure, cfg)
	if errors.Is(err, sched.ErrLeftBehind) {
		n.log.Error("goroutines of an ended tenure are still running; they cannot write, but use memory", "tenure", cfg.Tenure, "err", err)
		return nil
	}
	if tenure.Err() != nil {
		return nil
	}
	return err
}

func leads(agent *gossip.Agent) bool {
	leader, ok := agent.Leader()
	return ok && leader.Self
}

// awaitLeading blocks until this node is the leader. It returns false if ctx ends.
func awaitLeading(ctx context.Context, agent *gossip.Agent, changed <-chan struct{}) bool {
	for !leads(agent) {
		select {
		case <-changed:
		case <-ctx.Done():
			return false
		}
	}
	return ctx.Err() == nil
}

func (n *Node) tenureConfig(keys *pki.Bundle, exits *sched.Exits, agent *gossip.Agent) sched.Config {
	cfg := sched.DefaultConfig()
	cfg.Log, cfg.StateDir, cfg.Exits = n.log, n.cfg.StateDir, exits
	cfg.API = netip.AddrPortFrom(netip.AddrFrom4([4]byte{127, 0, 0, 1}), n.cfg.APIAddr().Port())
	cfg.Controllers, cfg.Scheduler, cfg.Leader = keys.ControllerManager, keys.Scheduler, keys.Leader
	cfg.CACert, cfg.CAKey, cfg.ServiceAccountKey = keys.CA.Cert, keys.CA.Key, keys.ServiceAccountKey
	cfg.SignerCert = keys.Signer
	cfg.ClusterCIDRs, cfg.ServiceCIDRs = n.cfg.ClusterCIDR.All(), n.cfg.ServiceCIDR.All()
	cfg.ControllerArgs, cfg.SchedulerArgs = n.cfg.ControllerArgs, n.cfg.SchedulerArgs
	cfg.Node, cfg.RebalanceAfter = n.cfg.NodeName, n.cfg.RebalanceAfter
	cfg.APIServers = func() []netip.AddrPort { return apiServers(agent.Members()) }
	cfg.Nodes = func() []nodes.Health { return healthOf(agent) }
	cfg.Report = func(r nodes.Report) { n.board.update(func(s *control.Status) { s.Leading = &r }) }
	return cfg
}

// healthOf converts the members' gossip state into node health for the controllers.
func healthOf(agent *gossip.Agent) []nodes.Health {
	members := agent.Members()
	out := make([]nodes.Health, 0, len(members))
	for _, m := range members {
		out = append(out, nodes.Health{
			Name: m.Name, State: nodes.State(m.State), Since: m.Since, Until: m.Until, Silent: m.Silent,
			StartTime: uint64(m.StartTime), Unheard: m.Unheard, KubeletDown: m.NoPods, Merging: !m.Self && agent.MergesFrom(m.Name),
		})
	}
	return out
}

// apiServers returns the API addresses of the members that are alive.
func apiServers(members []gossip.Member) []netip.AddrPort {
	var out []netip.AddrPort
	for _, m := range members {
		if m.State == gossip.StateAlive && m.API.IsValid() {
			out = append(out, m.API)
		}
	}
	return out
}
