package node

import (
	"context"

	"k8s.io/client-go/kubernetes"

	"github.com/mootkube/moot/node/merge"
)

// mergeComponents returns the components that clean up after merges while this node leads.
func (n *Node) mergeComponents(r *replica, admin kubernetes.Interface) (conflicts, orphans component) {
	leader := merge.Leader{Store: r.db, Leads: func() bool { return leads(r.agent) }, Subscribe: r.agent.Subscribe, Log: n.log}
	return background("conflict events", func(ctx context.Context) { leader.ReportConflicts(ctx, admin) }), background("orphans", leader.DeleteOrphans)
}
