package node

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"

	"github.com/mootkube/moot/gossip"
	"github.com/mootkube/moot/node/kubelet"
	"github.com/mootkube/moot/node/pki"
	"github.com/mootkube/moot/node/shutdown"
)

// untaintComponent opens the node to new pods after a shutdown.
func (n *Node) untaintComponent(keys *pki.Bundle) (component, error) {
	client, err := adminClient(keys)
	if err != nil {
		return component{}, err
	}
	return component{name: untaintName, stopWithin: quickStop, run: func(ctx context.Context, ready func()) error {
		ready()
		return shutdown.Untaint(ctx, client, n.cfg.NodeName, n.log)
	}}, nil
}

// depart prepares the cluster for this daemon's end, while all components still run. cause is the
// result of [Node.Run].
func (n *Node) depart(ctx context.Context, cause error, s *stack, keys *pki.Bundle, r *replica) {
	ctx = context.WithoutCancel(ctx)
	if cause == nil && shutdown.Begun(ctx) {
		n.shutDown(ctx, s, keys, r)
		n.handOver()
		return
	}
	if cause == nil || errors.Is(cause, ErrStartAgain) {
		n.park(ctx, r.once)
	}
	n.handOver()
	n.announceRestart(r.agent)
}

// shutDown stops the pods because the machine powers off or reboots, and frees their locks. If a pod
// may still run or write, it keeps the locks, and the others wait for its lease to end.
func (n *Node) shutDown(ctx context.Context, s *stack, keys *pki.Bundle, r *replica) {
	n.log.Info("the machine is shutting down; stopping this node's pods")
	n.logNotifyError(n.notifier.SendEnd(nil, shutdown.Within+parkWithin+s.stopsWithin()))
	s.stopOnly(announceName, untaintName, kubeletName)
	var killing sync.WaitGroup
	defer killing.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	killing.Go(func() {
		if err := r.once.locks.KillFrozen(ctx); err != nil {
			n.log.Warn("could not kill the frozen pods", "err", err)
		}
	})
	client, err := adminClient(keys)
	if err == nil {
		err = shutdown.Run(ctx, shutdown.Config{
			Node: n.cfg.NodeName, Client: client, Log: n.log,
			RuntimeSocket: cmp.Or(n.cfg.ExternalRuntime(), n.cfg.RuntimeSocket()), KubeletDir: kubelet.DefaultConfig().RootDir,
			Alone: !slices.ContainsFunc(r.agent.Members(), func(m gossip.Member) bool { return m.Live() && !m.Self }),
		})
	}
	if err != nil {
		n.log.Warn("could not stop all pods and unmount their volumes", "err", err)
		return
	}
	n.log.Info("all pods have stopped")
	n.park(ctx, r.once)
}
