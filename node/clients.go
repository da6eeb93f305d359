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

	"github.com/mootkube/moot/node/atomicfile"
	"github.com/mootkube/moot/node/failover"
	"github.com/mootkube/moot/node/join"
)

// shareNames tells all members the DNS names that this node was given for the API.
func (n *Node) shareNames(ctx context.Context, r *replica, m *membership) error {
	machine, err := join.Machine(n.cfg.DataDir)
	if err != nil {
		return err
	}
	return r.registry.ShareNames(ctx, join.Self{Name: m.Name, Machine: machine}, dnsNames(n.cfg.TLSSANs))
}

// keepClients keeps what clients need to go on with any other member when theirs is
// gone: the names in the API's certificate, and where the API servers are.
func (n *Node) keepClients(ctx context.Context, r *replica, m *membership) error {
	return errors.Join(n.keepNames(ctx, r, m), n.keepServers(ctx, r))
}

// keepNames takes the DNS names that any member was given into this node's
// certificate, which the API server reads again by itself.
func (n *Node) keepNames(ctx context.Context, r *replica, m *membership) error {
	names, err := r.registry.Names(ctx)
	if err != nil || slices.Equal(names, m.APINames) {
		return err
	}
	before := m.APINames
	err = n.amend(m, func() { m.APINames = names })
	if err == nil {
		_, err = n.issueKeys(m)
	}
	if err != nil { // the next look is to try again
		return errors.Join(fmt.Errorf("take names into the API's certificate: %w", err), n.amend(m, func() { m.APINames = before }))
	}
	return nil
}

// dnsNames leaves addresses out. Those are of one machine each: the certificates of a
// cluster whose machines come and go would collect them.
func dnsNames(sans []string) []string {
	var names []string
	for _, san := range sans {
		if _, err := netip.ParseAddr(san); err != nil {
			names = append(names, san)
		}
	}
	return names
}

// keepServers writes down where the API servers are, for clients on this machine
// while its daemon is down.
func (n *Node) keepServers(ctx context.Context, r *replica) error {
	members, err := r.registry.List(ctx)
	if err != nil {
		return err
	}
	own := netip.AddrPortFrom(netip.AddrFrom4([4]byte{127, 0, 0, 1}), n.cfg.apiAddr().Port())
	others := otherServers(members, n.cfg.NodeName, liveMembers(r.agent.Members()))
	file := failover.File(n.cfg.KubeconfigPath())
	data := failover.Format(append([]netip.AddrPort{own}, others...))
	if held, err := os.ReadFile(file); err == nil && bytes.Equal(held, data) {
		return nil
	}
	if err := atomicfile.Write(file, data, 0o600); err != nil {
		return fmt.Errorf("keep the addresses of API servers: %w", err)
	}
	return nil
}

// forgetServers comes after the last keepServers: kubectl on a machine that is out of
// the cluster is not to work on it through the others.
func (n *Node) forgetServers(end error) {
	if !NoLongerMember(end) {
		return
	}
	if err := os.Remove(failover.File(n.cfg.KubeconfigPath())); err != nil && !errors.Is(err, fs.ErrNotExist) {
		n.log.Warn("kubectl on this machine still finds the cluster", "err", err)
	}
}

// otherServers lists the API servers of the members but self, those of the living
// first. A member that is joining has none yet.
func otherServers(members []join.Registration, self string, live []join.Live) []netip.AddrPort {
	var first, last []netip.AddrPort
	for _, m := range members {
		if m.Name == self || m.API == 0 {
			continue
		}
		server := netip.AddrPortFrom(m.Address.Addr(), uint16(m.API)) //nolint:gosec // a port, checked when that member started
		if slices.ContainsFunc(live, func(l join.Live) bool { return l.Name == m.Name }) {
			first = append(first, server)
		} else {
			last = append(last, server)
		}
	}
	return append(first, last...)
}
