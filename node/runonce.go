package node

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/mootkube/moot/gossip"
	"github.com/mootkube/moot/gossip/ping"
	"github.com/mootkube/moot/gossip/primary"
	"github.com/mootkube/moot/node/atomicfile"
	"github.com/mootkube/moot/node/config"
	"github.com/mootkube/moot/node/fence"
	"github.com/mootkube/moot/node/join"
	"github.com/mootkube/moot/node/lockout"
	"github.com/mootkube/moot/node/once"
	"github.com/mootkube/moot/node/pki"
	"github.com/mootkube/moot/sched/nodes"
)

// parkWithin limits how long a stopping daemon waits for the other members to record its stop.
const parkWithin = 10 * time.Second

// runOnce holds this node's state for workloads that must not run twice.
type runOnce struct {
	agent *primary.Agent
	locks *once.Locks
	// refused is set when the API rejected a write because this side was not primary. Controllers
	// back off for up to 17 minutes after such errors.
	refused atomic.Bool
	// withoutPins names the members whose version lacks [gossip.CapabilityPins].
	withoutPins atomic.Pointer[[]string]
}

// openRunOnce loads the state and starts nothing. The replica's gossip agent must exist before the
// result runs.
func (n *Node) openRunOnce(r *replica, self primary.Member, cluster string) (*runOnce, error) {
	settings, file := &n.cfg.RunOnce, filepath.Join(n.cfg.DataDir, config.PrimaryFile)
	state, err := loadPrimary(file)
	if err != nil {
		return nil, err
	}
	witness, err := settings.WitnessClient(cluster)
	if err != nil {
		return nil, err
	}
	locks, err := once.OpenLocks(once.LocksConfig{
		FenceDir: n.cfg.FenceDir(), PinsFile: filepath.Join(n.cfg.DataDir, config.PinsFile), Lease: settings.Lease, Reset: settings.FenceReset,
	})
	if err != nil {
		return nil, err
	}
	return &runOnce{locks: locks, agent: primary.New(primary.Config{
		Self: self, TieBreaker: settings.Tie(), Witness: witness, Fence: locks, Clock: fence.Now, Log: n.log,
		State: state, Save: func(s primary.State) error { return savePrimary(file, s) },
		Upstream: func() (string, <-chan struct{}) { return r.agent.Upstream() },
		Dial: func(ctx context.Context, name string) (net.Conn, error) {
			return r.agent.Dial(ctx, name, gossip.ProtocolPrimary)
		},
		RenewFence: func(ctx context.Context, m primary.Member, last primary.FenceReply, start time.Duration) (primary.FenceReply, error) {
			after := ping.Stamp{Boot: ping.Boot(last.Boot), Clock: last.Clock}
			reply, err := r.agent.PingFence(ctx, m.Name, after, fence.Renewal{Start: start, StopsWithin: m.StopsWithin}.Payload())
			return primary.FenceReply{Boot: uint64(reply.Boot), Clock: reply.Clock, Holds: fence.ParseHolds(reply.Payload)}, err
		},
	})}, nil
}

func loadPrimary(file string) (state primary.State, err error) {
	data, err := os.ReadFile(file)
	if err == nil {
		err = json.Unmarshal(data, &state)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return state, fmt.Errorf("read %s: %w; if it is damaged, delete it while all other members are running and connected", file, err)
	}
	return state, nil
}

func savePrimary(file string, state primary.State) error {
	data, err := json.Marshal(state)
	if err != nil {
		return err
	}
	return atomicfile.Swap(file, data)
}

// primaryComponent runs the agent of package primary, which decides which side of a partition is
// primary. It needs a complete replica.
func (n *Node) primaryComponent(r *replica) component {
	return component{name: "primary component", stopWithin: quickStop, run: func(ctx context.Context, ready func()) error {
		var running sync.WaitGroup
		defer running.Wait()
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		start := sync.OnceFunc(func() { running.Go(func() { r.once.agent.Run(ctx) }) })
		return watchKeys(ctx, r.db, join.Members(), func() {
			list, err := r.registry.List(ctx)
			if err == nil {
				members, older := voters(list)
				withoutPins := gossip.Lacking(list, gossip.CapabilityPins)
				r.once.withoutPins.Store(&withoutPins)
				err = r.once.agent.Register(members, older, len(withoutPins) == 0)
				start()
			}
			if err != nil && ctx.Err() == nil {
				n.log.Error("pods that must not run twice may not start on this node", "err", err)
			}
			ready()
		})
	}}
}

// voters returns all members, and the names of those whose version has no primary component.
func voters(list []gossip.MemberRecord) (members []primary.Member, older []string) {
	for _, m := range list {
		members = append(members, primary.Member{Name: m.Name, ID: lockout.Key(m.Machine)})
		if !m.RunOnce {
			older = append(older, m.Name)
		}
	}
	return members, older
}

// fenceComponent puts this node's pods that must not run twice under the control of the fence.
func (n *Node) fenceComponent(keys *pki.Bundle, o *runOnce) (component, *once.Pods, error) {
	client, err := adminClient(keys)
	if err != nil {
		return component{}, nil, err
	}
	pods, err := once.New(once.Config{Node: n.cfg.NodeName, Client: client, Locks: o.locks, Component: o.agent, Binary: n.helperProgram(), Log: n.log})
	if err != nil {
		return component{}, nil, err
	}
	return component{name: "fence", stopWithin: quickStop, run: pods.Run}, pods, nil
}

// confirm is [primary.Agent.Confirm] for the API server.
func (o *runOnce) confirm(ctx context.Context) error {
	err := o.agent.Confirm(ctx)
	if err != nil && ctx.Err() == nil {
		o.refused.Store(true)
	}
	return err
}

// forTenure returns the primary component for one tenure, or nil while partition policies
// are not enforced. outdated reports whether the controllers need a restart.
func (o *runOnce) forTenure(changed <-chan struct{}) (c *nodes.Component, outdated func() bool) {
	o.refused.Store(false)
	enforced := o.agent.Status().Enforced
	if enforced {
		c = &nodes.Component{Changed: changed, Confirm: o.agent.Confirm, Side: func() nodes.Side {
			s := o.agent.Status()
			return nodes.Side{Primary: s.Primary, Why: s.Why, Parked: s.Parked, Fenced: s.Fenced, Older: *cmp.Or(o.withoutPins.Load(), new([]string))}
		}}
	}
	return c, func() bool {
		s := o.agent.Status()
		return s.Enforced != enforced || s.Primary && o.refused.Load()
	}
}

// park asks the other members to record that this node keeps its pods while the daemon is stopped,
// and disarms the fence. If that fails, the fence stays armed.
func (n *Node) park(ctx context.Context, o *runOnce) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), parkWithin)
	defer cancel()
	err := o.agent.Leave(ctx)
	if pods := o.locks.AtRisk(); err != nil && len(pods) > 0 {
		n.log.Warn("the other members did not confirm this stop: the fence stops the pods that must not run twice unless the daemon is back in time",
			"pods", pods, "within", n.cfg.RunOnce.Lease, "why", err)
	}
}
