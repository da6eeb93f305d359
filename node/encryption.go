package node

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"path/filepath"

	"github.com/mootkube/moot/gossip"
	"github.com/mootkube/moot/gossip/store"
	"github.com/mootkube/moot/node/config"
	"github.com/mootkube/moot/node/datadir"
	mootnet "github.com/mootkube/moot/node/net"
	"github.com/mootkube/moot/node/net/wireguard"
)

// publicKey returns this node's WireGuard key and port for the member record, or nil if the node
// does not encrypt.
func publicKey(c *config.Config, m *datadir.Membership) (*gossip.Encryption, error) {
	if !c.Encrypts() || !wireguard.Supported() {
		return nil, nil
	}
	key, err := wireguard.LoadKey(mootnet.KeyFile(c.PKIDir()))
	if err != nil {
		return nil, err
	}
	return &gossip.Encryption{Key: key.PublicKey().String(), Port: c.EncryptionPort, NodeTraffic: m.NodeTraffic || c.Encryption != mootnet.EncryptAuto}, nil
}

// configureEncryption makes the pod network encrypt traffic to the members in the member list.
func (n *Node) configureEncryption(cfg *mootnet.Config, r *replica) {
	cfg.Encryption, cfg.EncryptionPort = n.cfg.Encryption, n.cfg.EncryptionPort
	cfg.KeyDir, cfg.EncryptionLog = n.cfg.PKIDir(), filepath.Join(n.cfg.StateDir, config.EncryptionLog)
	cfg.Helper = n.helperProgram()
	cfg.Members = func(ctx context.Context) ([]mootnet.Member, error) {
		list, err := r.registry.List(ctx)
		if err != nil {
			return nil, err
		}
		live := answering(r.agent.Members())
		out := make([]mootnet.Member, 0, len(list))
		for _, m := range list {
			other := mootnet.Member{Name: m.Name, Machine: m.Machine, Port: m.Address, Alive: live[m.Name]}
			if m.Encryption != nil {
				other.Key, other.NodeTraffic = m.Encryption.Key, m.Encryption.NodeTraffic
				other.Endpoint = netip.AddrPortFrom(m.Address.Addr(), uint16(m.Encryption.Port))
			}
			out = append(out, other)
		}
		return out, nil
	}
}

// answering returns the members whose machines answer this node.
func answering(members []gossip.Member) map[string]bool {
	names := map[string]bool{}
	for _, m := range members {
		if m.State == gossip.StateAlive || m.Reachable {
			names[m.Name] = true
		}
	}
	return names
}

// watchAnswering calls changed when a machine stops or starts answering, until ctx ends.
func watchAnswering(ctx context.Context, agent *gossip.Agent, changed func()) error {
	members, cancel := agent.Subscribe()
	defer cancel()
	for before := answering(agent.Members()); ; {
		select {
		case <-ctx.Done():
			return nil
		case <-members:
		}
		if now := answering(agent.Members()); !maps.Equal(now, before) {
			before = now
			changed()
		}
	}
}

// renewEncryption gives this node a new WireGuard key. Traffic stalls briefly until the other
// members learn it.
func (n *Node) renewEncryption(ctx context.Context, r *replica, m *datadir.Membership) error {
	if before, err := publicKey(&n.cfg, m); err != nil || before == nil {
		return err
	}
	if err := n.newKey(); err != nil {
		return err
	}
	return n.register(ctx, r, m)
}

func (n *Node) newKey() error {
	n.registerMu.Lock()
	defer n.registerMu.Unlock()
	key, err := wireguard.NewKey(mootnet.KeyFile(n.cfg.PKIDir()))
	if err != nil {
		return err
	}
	device := wireguard.Device{Name: mootnet.WireGuardLink}
	return device.SetKey(key)
}

// watchKeys calls changed once at the start and then after each change in the key range.
func watchKeys(ctx context.Context, db *store.Store, keys store.RangeRequest, changed func()) error {
	for ctx.Err() == nil {
		watcher, err := db.Watch(ctx, store.WatchRequest{Key: keys.Key, End: keys.End})
		if err != nil {
			return fmt.Errorf("watch %s: %w", keys.Key, err)
		}
		changed()
		for range watcher.Events() {
			changed()
		}
		if err := watcher.Err(); errors.Is(err, store.ErrClosed) {
			return err
		}
	}
	return nil
}
