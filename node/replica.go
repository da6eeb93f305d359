package node

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"path/filepath"
	"sync"
	"time"

	"github.com/mootkube/moot/gossip"
	"github.com/mootkube/moot/gossip/crdt"
	"github.com/mootkube/moot/gossip/etcd"
	"github.com/mootkube/moot/gossip/ping"
	"github.com/mootkube/moot/gossip/primary"
	"github.com/mootkube/moot/gossip/store"
	"github.com/mootkube/moot/node/datadir"
	"github.com/mootkube/moot/node/fence"
	"github.com/mootkube/moot/node/join"
	"github.com/mootkube/moot/node/lockout"
	"github.com/mootkube/moot/node/merge"
	"github.com/mootkube/moot/node/peerimage"
	"github.com/mootkube/moot/node/pki"
	"github.com/mootkube/moot/node/version"
)

// ErrStartAgain means that the daemon must restart because its address or its keys changed.
var ErrStartAgain = errors.New("start the daemon again")

// replica is this node's copy of the cluster state, and the agents that replicate it.
type replica struct {
	db       *store.Store
	agent    *gossip.Agent
	identity *pki.PeerIdentity
	tokens   *join.Tokens
	registry *join.Registry
	schemas  *merge.Schemas
	seeds    *join.Seeds
	once     *runOnce
	boot     ping.Boot
	images   *peerimage.Exchange // nil if images are not shared
}

// openReplica opens the store and creates the gossip agent, but starts neither. The store must be
// closed later.
func (n *Node) openReplica(m *datadir.Membership, keys *pki.Bundle) (*replica, error) {
	identity, err := keys.PeerIdentity()
	if err != nil {
		return nil, err
	}
	gossipKeys, err := identity.GossipKeys()
	if err != nil {
		return nil, err
	}
	r := &replica{identity: identity, schemas: merge.NewSchemas(), seeds: &join.Seeds{Known: addresses(m.Seeds), Given: n.cfg.Join, Log: n.log}}
	if r.boot, err = fence.Boot(n.cfg.FenceDir()); err != nil {
		return nil, err
	}
	cfg := store.DefaultConfig(n.cfg.StoreDir())
	cfg.Log, cfg.Node, cfg.Schema = n.log, m.Number, r.schemas
	cfg.RunFile = filepath.Join(n.cfg.StateDir, "store.run")
	cfg.DelayReply = func(rev int64, release func()) { r.agent.AwaitPeerAck(rev, release) }
	db, err := store.Open(cfg)
	if err != nil {
		return nil, err
	}
	r.db = db
	gossipCfg := gossip.DefaultConfig()
	gossipCfg.Log, gossipCfg.Name, gossipCfg.Number = n.log, m.Name, m.Number
	gossipCfg.StartTime = crdt.TimestampAt(time.Now())
	gossipCfg.Cluster, gossipCfg.Version = keys.Cluster, version.Moot
	gossipCfg.Bind = netip.AddrPortFrom(netip.IPv4Unspecified(), uint16(n.cfg.Port))
	gossipCfg.Advertise, gossipCfg.API = n.cfg.PeerAddr(), n.cfg.APIAddr()
	gossipCfg.Identity, gossipCfg.Keys, gossipCfg.Boot = identity.TLS, gossipKeys, r.boot
	machine, err := join.Machine(n.cfg.DataDir)
	if err != nil {
		return nil, errors.Join(err, db.Close())
	}
	gossipCfg.Machine, gossipCfg.Removed, gossipCfg.RemovedAt = machine.Hash(), n.removed.Has, n.removed.HasAddress
	gossipCfg.Seeds = r.seeds.All
	gossipCfg.Store, gossipCfg.Shared = gossip.Replicate(db), db
	if err := n.serveJoins(r, &gossipCfg, m); err != nil {
		return nil, errors.Join(err, db.Close())
	}
	if r.once, err = n.openRunOnce(r, primary.Member{Name: m.Name, ID: lockout.Key(machine.Hash())}, keys.Cluster); err != nil {
		return nil, errors.Join(err, db.Close())
	}
	gossipCfg.Handlers = map[string]func(context.Context, net.Conn){gossip.ProtocolPrimary: r.once.agent.Serve}
	n.shareImages(r, &gossipCfg)
	if r.agent, err = gossip.New(gossipCfg); err != nil {
		return nil, errors.Join(err, db.Close())
	}
	return r, nil
}

// serveJoins lets machines with a token become members.
func (n *Node) serveJoins(r *replica, cfg *gossip.Config, m *datadir.Membership) error {
	r.tokens, r.registry = join.NewTokens(r.db, time.Now), join.NewRegistry(r.db, time.Now)
	server, err := join.NewServer(join.Config{
		Name: m.Name, Version: version.Moot, Cluster: cfg.Cluster, Address: cfg.Advertise,
		Settings: m.Settings(),
		Tokens:   r.tokens, Registry: r.registry,
		Live:     func() []join.Live { return liveMembers(r.agent.Members()) },
		Material: func() (pki.Material, error) { return pki.Export(n.cfg.PKIDir()) },
		Pin:      r.identity.Pin,
		Now:      time.Now, Log: n.log,
	})
	if err != nil {
		return err
	}
	cfg.Join = server.Serve
	return nil
}

func liveMembers(members []gossip.Member) []join.Live {
	var out []join.Live
	for _, m := range members {
		if m.Live() {
			out = append(out, join.Live{Name: m.Name, Address: m.Addr})
		}
	}
	return out
}

// storeComponent runs the store. It closes it at the end.
func (n *Node) storeComponent(r *replica) component {
	return component{name: "store", stopWithin: slowStop, run: func(ctx context.Context, ready func()) error {
		ready()
		var group sync.WaitGroup
		group.Go(func() { r.schemas.Follow(ctx, r.db, n.log) })
		err := r.db.Run(ctx)
		err = errors.Join(err, r.db.Close())
		group.Wait()
		return err
	}}
}

// gossipComponent runs the gossip agent. It is ready once the replica may serve: a new replica
// after its initial copy, any other after a time-limited attempt to catch up.
func (n *Node) gossipComponent(r *replica, m *datadir.Membership) component {
	return component{name: "membership", stopWithin: slowStop, run: func(ctx context.Context, ready func()) error {
		failed := make(chan error, 1)
		var seeds sync.WaitGroup
		defer seeds.Wait()
		agentCtx, stop := context.WithCancel(ctx)
		defer stop()
		seeds.Go(func() { r.seeds.Run(agentCtx) })
		go func() { failed <- r.agent.Run(agentCtx) }()
		enter := make(chan error, 1)
		go func() { enter <- n.enterReplica(agentCtx, r, m) }()
		for {
			select {
			case err := <-failed:
				if errors.Is(err, gossip.ErrRemoved) {
					n.leaving.Store(true)
					return fmt.Errorf("%w: %w; run moot reset to use the machine again", join.ErrRemoved, err)
				}
				return err
			case err := <-enter:
				if err != nil && ctx.Err() == nil {
					stop()
					return errors.Join(err, <-failed)
				}
				ready()
				enter = nil
			}
		}
	}}
}

func (n *Node) enterReplica(ctx context.Context, r *replica, m *datadir.Membership) error {
	select {
	case <-r.agent.Ready():
	case <-ctx.Done():
		return ctx.Err()
	}
	if m.Complete {
		if err := n.catchUp(ctx, r); err != nil && ctx.Err() == nil {
			n.log.Warn("could not catch up with the other members; starting anyway", "err", err)
		}
	} else {
		if err := r.agent.Bootstrap(ctx); err != nil {
			return fmt.Errorf("copy the cluster's state: %w", err)
		}
		if err := n.updateMembership(m, func() { m.Complete = true }); err != nil {
			return err
		}
	}
	if err := n.register(ctx, r, m); err != nil {
		return err
	}
	if err := errors.Join(n.shareNames(ctx, r, m), n.updateFailover(ctx, r, m)); err != nil {
		n.log.Warn("clients may not find all API servers", "err", err)
	}
	return nil
}

// catchUp waits until this node has the other members' changes. Pods that were deleted during a
// long absence must not start again, so it keeps waiting while the members are too old a version to
// report such deletions.
func (n *Node) catchUp(ctx context.Context, r *replica) error {
	logged := false
	for {
		err := r.agent.CatchUp(ctx)
		if !errors.Is(err, gossip.ErrForgotten) {
			return err
		}
		if !logged {
			n.log.Warn("waiting for the other members to run this version: upgrade them, or run `moot reset` here and join again", "err", err)
			logged = true
		}
		select {
		case <-time.After(time.Second):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// etcdComponent serves the etcd API over the store.
func (n *Node) etcdComponent(db *store.Store) (component, error) {
	cfg := etcd.DefaultConfig()
	cfg.Socket, cfg.Store, cfg.Log, cfg.Name = n.cfg.EtcdSocket(), n.writes.Time(db), n.log, n.cfg.NodeName
	server, err := etcd.New(cfg)
	if err != nil {
		return component{}, err
	}
	return component{name: "etcd API", stopWithin: slowStop, run: untilReady(server.Run, server.Ready())}, nil
}

// addresses parses host:port strings and skips invalid ones.
func addresses(hosts []string) []netip.AddrPort {
	var out []netip.AddrPort
	for _, host := range hosts {
		if addr, err := netip.ParseAddrPort(host); err == nil {
			out = append(out, addr)
		}
	}
	return out
}
