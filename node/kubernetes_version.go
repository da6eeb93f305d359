package node

import (
	"context"
	"fmt"

	"github.com/mootkube/moot/node/api"
)

// raiseKubernetes saves the highest Kubernetes minor version that all members support, for the next
// start. An API server drops unknown fields from the objects it writes. So no member serves a newer
// version while any member, running or not, has an older one.
func (n *Node) raiseKubernetes(ctx context.Context, r *replica, m *membership) error {
	common, err := r.registry.Kubernetes(ctx)
	if common = min(common, api.Minor()); err != nil || common <= m.Kubernetes {
		return err
	}
	return n.updateMembership(m, func() { m.Kubernetes = common })
}

// warnKubernetes returns a warning if a restart would serve a newer Kubernetes minor version, and
// "" otherwise.
func (n *Node) warnKubernetes(served int, m *membership) string {
	n.memberMu.Lock()
	defer n.memberMu.Unlock()
	if served == m.Kubernetes {
		return ""
	}
	return fmt.Sprintf("this node serves Kubernetes 1.%d and all members have 1.%d: restart moot on this node to upgrade", served, m.Kubernetes)
}
