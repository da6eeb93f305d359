package main

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
)

// members lists the control plane nodes of a cluster, in the same order on every node.
type members []member

type member struct{ name, ip string }

// set reads name=address,…
func (m *members) set(text string) error {
	for one := range strings.SplitSeq(text, ",") {
		name, ip, _ := strings.Cut(one, "=")
		if _, err := netip.ParseAddr(ip); err != nil || name == "" {
			return fmt.Errorf("%q is no name=address", one)
		}
		*m = append(*m, member{name, ip})
	}
	return nil
}

// index returns a member's number, or 0 if there are no members.
func (m members) index(name string) int {
	return max(0, slices.IndexFunc(m, func(o member) bool { return o.name == name }))
}

// etcd formats the members for etcd's --initial-cluster.
func (m members) etcd() string {
	peers := make([]string, len(m))
	for i, o := range m {
		peers[i] = o.name + "=http://" + o.ip + ":2380"
	}
	return strings.Join(peers, ",")
}
