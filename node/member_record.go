package node

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/mootkube/moot/gossip/wake"
	"github.com/mootkube/moot/node/api"
	"github.com/mootkube/moot/node/datadir"
	"github.com/mootkube/moot/node/join"
	"github.com/mootkube/moot/node/version"
)

// registerInterval is how often the member list is checked without a membership change. After a
// partition, the other side's records arrive later than its members. removalConfirmDelay is how
// long a node waits before it believes that it was removed.
const (
	registerInterval    = 30 * time.Second
	removalConfirmDelay = 3 * time.Second
)

// register updates this node's record in the member list. If the other side of a partition gave
// this node's number to an older member, this node takes a new number. Revisions with the old
// number then count as the other member's.
func (n *Node) register(ctx context.Context, r *replica, m *datadir.Membership) error {
	n.registerMu.Lock()
	defer n.registerMu.Unlock()
	machine, err := join.Machine(n.cfg.DataDir)
	if err != nil {
		return err
	}
	encryption, err := publicKey(&n.cfg, m)
	if err != nil {
		return err
	}
	n.memberMu.Lock()
	number := m.Number
	n.memberMu.Unlock()
	settled, err := r.registry.UpdateSelf(ctx, join.Self{
		Name: m.Name, Machine: machine, Number: number,
		Address: n.cfg.PeerAddr(), API: n.cfg.APIPort, Version: version.Moot, Kubernetes: api.Minor(), Encryption: encryption,
	}, n.newMember)
	if err != nil || settled.Number == number {
		return err
	}
	n.log.Warn("another member has this node's number; taking a new one", "old", number, "new", settled.Number)
	if err := n.updateMembership(m, func() { m.Number = settled.Number }); err != nil {
		return err
	}
	if err := r.db.SetNode(ctx, settled.Number); err != nil {
		return err
	}
	return r.agent.SetNumber(settled.Number)
}

// updateMembership applies change under the lock and saves the membership file.
func (n *Node) updateMembership(m *datadir.Membership, change func()) error {
	n.memberMu.Lock()
	defer n.memberMu.Unlock()
	change()
	return datadir.SaveMembership(n.cfg.DataDir, m)
}

// registerComponent keeps this node's member record up to date. It stops the daemon if this node
// was removed, or if the other side of a partition gave its name to another machine.
func (n *Node) registerComponent(r *replica, m *datadir.Membership) component {
	return component{name: "register", stopWithin: quickStop, run: func(ctx context.Context, ready func()) error {
		ready()
		changed, cancel := r.agent.Subscribe()
		defer cancel()
		tick := time.NewTicker(registerInterval)
		defer tick.Stop()
		for {
			select {
			case <-ctx.Done():
				return nil
			case <-changed:
			case <-tick.C:
			}
			err := n.register(ctx, r, m)
			if isRemoved(err) && wake.Sleep(ctx, removalConfirmDelay) { // check again: a later change may still be on its way
				err = n.register(ctx, r, m)
			}
			switch {
			case ctx.Err() != nil || n.leaving.Load():
				<-ctx.Done()
				return nil
			case isRemoved(err):
				n.leaving.Store(true)
				return err
			case err != nil:
				n.log.Warn("could not update the member list; retrying", "err", err)
			default:
				n.newMember = false // from now on a missing record means that the node was removed
				if err := n.updateFailover(ctx, r, m); err != nil && ctx.Err() == nil {
					n.log.Warn("clients may not find all API servers; retrying", "err", err)
				}
				if err := n.raiseKubernetes(ctx, r, m); err != nil && ctx.Err() == nil {
					n.log.Warn("the next start may serve an older version of Kubernetes; retrying", "err", err)
				}
			}
		}
	}}
}

// isRemoved reports whether err means that this node was removed or lost its name.
func isRemoved(err error) bool {
	return errors.Is(err, join.ErrRemoved) || errors.Is(err, join.ErrNameTaken)
}

// raiseKubernetes saves the highest Kubernetes minor version that all members support, for the next
// start. An API server drops unknown fields from the objects it writes. So no member serves a newer
// version while any member, running or not, has an older one.
func (n *Node) raiseKubernetes(ctx context.Context, r *replica, m *datadir.Membership) error {
	common, err := r.registry.Kubernetes(ctx)
	if common = min(common, api.Minor()); err != nil || common <= m.Kubernetes {
		return err
	}
	return n.updateMembership(m, func() { m.Kubernetes = common })
}

// warnKubernetes returns a warning if a restart would serve a newer Kubernetes minor version, and
// "" otherwise.
func (n *Node) warnKubernetes(served int, m *datadir.Membership) string {
	n.memberMu.Lock()
	defer n.memberMu.Unlock()
	if served == m.Kubernetes {
		return ""
	}
	return fmt.Sprintf("this node serves Kubernetes 1.%d and all members have 1.%d", served, m.Kubernetes)
}
