package ebpf

import (
	"errors"
	"fmt"
	"net/netip"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// noteConnections records the open connections of pods that had no rules so far, so that the new
// rules do not break them. A connection counts as opened by the pod unless the pod listens on its
// local port.
func (f *Filter) noteConnections(pods map[netip.Addr]bool) error {
	if len(pods) == 0 {
		return nil
	}
	now, err := monotonicNow()
	if err != nil {
		return err
	}
	paths, err := namedNamespaces()
	if err != nil {
		return err
	}
	spaces := openNamespaces(paths)
	defer closeAll(spaces)
	var conns []connKey
	for _, space := range spaces {
		err = errors.Join(err, inNamespace(space, func() error {
			for proto, list := range socketLists {
				found, err := connectionsOf(proto, list, pods)
				if err != nil {
					return fmt.Errorf("list sockets in %s: %w", space.Name(), err)
				}
				conns = append(conns, found...)
			}
			return nil
		}))
	}
	seen := make([]uint64, len(conns))
	for i := range seen {
		seen[i] = now
	}
	if putErr := putAll(f.coll.Maps["moot_conns"], conns, seen); putErr != nil {
		err = errors.Join(err, fmt.Errorf("record open connections: %w", putErr))
	}
	return err
}

// connectionsOf lists the pods' connections of one protocol in the network namespace of the calling
// thread.
func connectionsOf(proto Protocol, list func(uint8) ([]*netlink.Socket, error), pods map[netip.Addr]bool) ([]connKey, error) {
	listens := map[uint16]bool{}
	var conns []connKey
	for _, family := range []uint8{unix.AF_INET, unix.AF_INET6} {
		sockets, err := list(family)
		if err != nil {
			return nil, err
		}
		for _, s := range sockets {
			local, ok := netip.AddrFromSlice(s.ID.Source)
			remote, is := remoteOf(s)
			switch {
			case !ok || !is:
			case remote.Port() == 0:
				listens[s.ID.SourcePort] = true
			case pods[local.Unmap()]:
				conns = append(conns, connKey{
					Pod: local.Unmap().As16(), Peer: remote.Addr().As16(), PodPort: order(s.ID.SourcePort), PeerPort: order(remote.Port()), Proto: uint8(proto),
				})
			}
		}
	}
	for i, t := range conns {
		if !listens[addrPort(t.Pod, t.PodPort).Port()] {
			conns[i].ByPod = 1
		}
	}
	return conns, nil
}
