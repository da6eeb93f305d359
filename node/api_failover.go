package node

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"slices"

	"github.com/mootkube/moot/gossip"
	"github.com/mootkube/moot/node/atomicfile"
	"github.com/mootkube/moot/node/datadir"
	"github.com/mootkube/moot/node/failover"
	"github.com/mootkube/moot/node/join"
)

// shareNames publishes this node's DNS names for the API (--tls-san) to all members.
func (n *Node) shareNames(ctx context.Context, r *replica, m *datadir.Membership) error {
	machine, err := join.Machine(n.cfg.DataDir)
	if err != nil {
		return err
	}
	return r.registry.ShareNames(ctx, join.Self{Name: m.Name, Machine: machine}, dnsNames(n.cfg.TLSSANs))
}

// updateFailover updates what clients need to fail over to another member: the names in the API
// certificate and the list of API servers.
func (n *Node) updateFailover(ctx context.Context, r *replica, m *datadir.Membership) error {
	return errors.Join(n.updateAPINames(ctx, r, m), n.saveAPIServers(ctx, r))
}

// updateAPINames adds the DNS names of all members to this node's API certificate. The API server
// reloads the certificate by itself.
func (n *Node) updateAPINames(ctx context.Context, r *replica, m *datadir.Membership) error {
	names, err := r.registry.Names(ctx)
	if err != nil || slices.Equal(names, m.APINames) {
		return err
	}
	before := m.APINames
	err = n.updateMembership(m, func() { m.APINames = names })
	if err == nil {
		_, err = n.issueKeys(m)
	}
	if err != nil { // roll back, so that the next call tries again
		return errors.Join(fmt.Errorf("add names to the API certificate: %w", err), n.updateMembership(m, func() { m.APINames = before }))
	}
	return nil
}

// dnsNames filters out IP addresses. An address belongs to one machine, and sharing them would make
// certificates grow as machines come and go.
func dnsNames(sans []string) []string {
	var names []string
	for _, san := range sans {
		if _, err := netip.ParseAddr(san); err != nil {
			names = append(names, san)
		}
	}
	return names
}

// saveAPIServers saves the addresses of all API servers, so that clients on this machine can reach
// one while the local daemon is down.
func (n *Node) saveAPIServers(ctx context.Context, r *replica) error {
	members, err := r.registry.List(ctx)
	if err != nil {
		return err
	}
	own := netip.AddrPortFrom(netip.AddrFrom4([4]byte{127, 0, 0, 1}), n.cfg.APIAddr().Port())
	others := otherServers(members, n.cfg.NodeName, liveMembers(r.agent.Members()))
	file := failover.File(n.cfg.KubeconfigPath())
	data := failover.Format(append([]netip.AddrPort{own}, others...))
	if held, err := os.ReadFile(file); err == nil && bytes.Equal(held, data) {
		return nil
	}
	if err := atomicfile.Write(file, data, 0o600); err != nil {
		return fmt.Errorf("save the addresses of API servers: %w", err)
	}
	return nil
}

// forgetAPIServers deletes the list of API servers if this node is no longer a member, so that its
// kubectl cannot reach the cluster through other nodes. It must run after the last saveAPIServers.
func (n *Node) forgetAPIServers(end error) {
	if !NoLongerMember(end) {
		return
	}
	if err := os.Remove(failover.File(n.cfg.KubeconfigPath())); err != nil && !errors.Is(err, fs.ErrNotExist) {
		n.log.Warn("could not delete the list of API servers; kubectl on this machine can still reach the cluster", "err", err)
	}
}

// otherServers lists the API servers of all other members, live members first. A member that is
// still joining has none.
func otherServers(members []gossip.MemberRecord, self string, live []join.Live) []netip.AddrPort {
	var first, last []netip.AddrPort
	for _, m := range members {
		if m.Name == self || m.API == 0 {
			continue
		}
		server := netip.AddrPortFrom(m.Address.Addr(), uint16(m.API))
		if slices.ContainsFunc(live, func(l join.Live) bool { return l.Name == m.Name }) {
			first = append(first, server)
		} else {
			last = append(last, server)
		}
	}
	return append(first, last...)
}
