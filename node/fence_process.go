package node

import (
	"context"
	"time"

	"github.com/mootkube/moot/gossip/ping"
	"github.com/mootkube/moot/gossip/wake"
	"github.com/mootkube/moot/node/fence"
)

// superviseEvery is how often the daemon checks that the fence is running.
const superviseEvery = 2 * time.Second

// configurePings gives the fence the current keys and the removed machines.
func (n *Node) configurePings(r *replica) error {
	n.pingsMu.Lock()
	defer n.pingsMu.Unlock()
	keys, err := r.identity.GossipKeys()
	if err != nil {
		return err
	}
	cfg := ping.Config{Name: n.cfg.NodeName, Port: n.cfg.PeerAddr().Port(), Boot: r.boot, Keys: ping.DeriveKeys(keys)}
	cfg.Removed, cfg.RemovedAt = n.removed.List()
	return fence.AnswerPings(n.cfg.FenceDir(), cfg)
}

// fenceProcessComponent keeps the fence process running, so that it can answer for this machine when
// the daemon does not. It needs the helper binary. The fence outlives the component.
func (n *Node) fenceProcessComponent() component {
	return component{name: "fence process", stopWithin: quickStop, run: func(ctx context.Context, ready func()) error {
		for failed := false; ; {
			err := fence.Ensure(ctx, n.helperProgram(), n.cfg.FenceDir())
			if err != nil && !failed && ctx.Err() == nil {
				n.log.Warn("other members will replace this node's pods if the daemon stalls", "err", err)
			}
			failed = err != nil
			ready()
			if !wake.Sleep(ctx, superviseEvery) {
				return nil
			}
		}
	}}
}

// stopPingsIfGone lets the fence end if this node has left its cluster or was removed.
func (n *Node) stopPingsIfGone() {
	if !n.leaving.Load() {
		return
	}
	if err := fence.StopPings(n.cfg.FenceDir()); err != nil {
		n.log.Warn("the fence process keeps running; moot reset ends it", "err", err)
	}
}
