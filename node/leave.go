package node

import (
	"context"
	"errors"
	"fmt"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/mootkube/moot/gossip/store"
	"github.com/mootkube/moot/node/datadir"
	"github.com/mootkube/moot/node/drain"
	"github.com/mootkube/moot/node/join"
	"github.com/mootkube/moot/node/pki"
)

// leaveWithin is how long a leaving node waits for the other members to replicate its changes.
const leaveWithin = 30 * time.Second

// departure implements [control.Cluster]: it removes this node or another member.
type departure struct {
	n       *Node
	keys    *pki.Bundle
	replica *replica
	member  *datadir.Membership
}

// Leave drains this node, hands over its work and stops the daemon permanently.
func (d *departure) Leave(ctx context.Context, say func(string)) error {
	client, err := adminClient(d.keys)
	if err != nil {
		return err
	}
	others := 0
	for _, m := range d.replica.agent.Members() {
		if m.Live() && !m.Self {
			others++
		}
	}
	if others == 0 {
		return errors.New("no other member is alive, so data that only this node has would be lost; stop the daemon instead, or remove its data directory")
	}
	say("moving pods away")
	if err := drain.Pods(ctx, client, d.n.cfg.NodeName); err != nil {
		return err
	}
	say("handing over")
	// From here on, continue even if the client disconnects. A node without its Node object is
	// useless, and the kubelet does not recreate it.
	leaving, cancel := context.WithTimeout(context.WithoutCancel(ctx), leaveWithin)
	defer cancel()
	node, err := drain.TakeNode(leaving, client, d.n.cfg.NodeName)
	if err != nil {
		return err
	}
	d.n.park(leaving, d.replica.once) // so that the others do not need its vote
	d.n.leaving.Store(true)           // it expects its own removal from now on
	if err := d.replica.agent.Leave(leaving); err != nil {
		d.n.leaving.Store(false)
		d.replica.once.agent.Stay()
		staying, cancel := context.WithTimeout(context.WithoutCancel(ctx), leaveWithin)
		defer cancel()
		return errors.Join(fmt.Errorf("%w; this node stays a member: try again, or kubectl uncordon %s", err, d.n.cfg.NodeName), drain.RecreateNode(staying, client, node))
	}
	if err := d.n.updateMembership(d.member, func() { d.member.Left, d.member.Secret = true, true }); err != nil {
		return err
	}
	say("left; the daemon stops")
	d.n.leftOnce.Do(func() { close(d.n.left) })
	return nil
}

// Remove deletes a member from the member list, locks its machine out, and deletes its Node and
// pods. It rejects a live member unless force is set.
func (d *departure) Remove(ctx context.Context, name string, force bool, say func(string)) error {
	if name == d.n.cfg.NodeName {
		return errors.New("cannot remove the local node; run moot leave instead")
	}
	client, err := adminClient(d.keys)
	if err != nil {
		return err
	}
	if err := d.n.removeMember(ctx, d.replica, name, force); err != nil {
		return err
	}
	say("deleting its Node and pods")
	return drain.DeleteNode(ctx, client, name)
}

// removedComponent keeps the set of removed machines up to date.
func (n *Node) removedComponent(r *replica) component {
	return component{name: "removed machines", stopWithin: quickStop, run: func(ctx context.Context, ready func()) error {
		group, ctx := errgroup.WithContext(ctx)
		for _, keys := range []store.RangeRequest{join.RemovedMachines(), join.Members()} { // a new member may reuse the address of a removed one
			group.Go(func() error {
				return watchKeys(ctx, r.db, keys, func() {
					if err := n.lockOut(ctx, r); err != nil && ctx.Err() == nil {
						n.log.Warn("could not lock out all removed machines", "err", err)
					}
					ready()
				})
			})
		}
		return group.Wait()
	}}
}

// lockOut reloads the set of removed machines, closes their connections and tells the fence.
func (n *Node) lockOut(ctx context.Context, r *replica) error {
	if err := n.removed.Reload(ctx, r.registry); err != nil {
		return err
	}
	r.agent.CloseRemoved()
	return n.configurePings(r)
}

// removeMember removes a member and locks its machine out. It rejects a live member unless force is
// set.
func (n *Node) removeMember(ctx context.Context, r *replica, name string, force bool) error {
	if !force {
		if err := r.agent.CheckDead(ctx, name); err != nil {
			return err
		}
	}
	if err := r.registry.LockOut(ctx, name); err != nil {
		return err
	}
	if err := n.lockOut(ctx, r); err != nil {
		return err
	}
	return r.agent.Remove(ctx, name)
}
