package sched

import (
	rbacv1 "k8s.io/api/rbac/v1"

	"github.com/mootkube/moot/sched/scaler"
)

// LeaderRules returns the permissions of Moot's own controllers, which all use the identity in
// Config.Leader. The API server puts them into the ClusterRole moot:leader. When a controller
// needs a new verb or resource, add it here; TestLeaderPermissions names what is missing.
func LeaderRules() []rbacv1.PolicyRule {
	rule := func(group string, verbs []string, resources ...string) rbacv1.PolicyRule {
		return rbacv1.PolicyRule{APIGroups: []string{group}, Resources: resources, Verbs: verbs}
	}
	named := func(verbs []string, resource, name string) rbacv1.PolicyRule {
		return rbacv1.PolicyRule{APIGroups: []string{""}, Resources: []string{resource}, ResourceNames: []string{name}, Verbs: verbs}
	}
	return []rbacv1.PolicyRule{
		// The endpoints of default/kubernetes.
		rule("", []string{"get", "create", "update"}, "endpoints"),
		rule("discovery.k8s.io", []string{"list", "create", "update", "delete"}, "endpointslices"),
		// The addresses of Services.
		rule("", []string{"list", "watch", "update"}, "services"),
		rule("", []string{"patch"}, "services/status"),
		rule("discovery.k8s.io", []string{"watch"}, "endpointslices"),
		rule("", []string{"create", "patch"}, "events"),
		rule("networking.k8s.io", []string{"list", "watch"}, "servicecidrs"),
		rule("networking.k8s.io", []string{"list", "watch", "create", "delete"}, "ipaddresses"),
		rule("events.k8s.io", []string{"create", "patch", "update"}, "events"),
		// The node controller.
		rule("", []string{"list", "watch", "patch", "delete"}, "nodes", "pods"),
		rule("", []string{"get"}, "pods"), // for upstream's eviction controller
		rule("", []string{"patch"}, "nodes/status", "pods/status"),
		rule("batch", []string{"list", "watch"}, "jobs"),
		rule("", []string{"delete"}, "persistentvolumeclaims"), // claims that may start empty
		rule("coordination.k8s.io", []string{"get", "create", "patch", "delete"}, "leases"),
		// Node autoscaling. Rebalancing evicts pods too.
		named([]string{"get", "list", "watch"}, "secrets", scaler.ProviderSecret),
		named([]string{"create", "patch", "delete"}, "configmaps", scaler.StatusConfigMap),
		rule("", []string{"create"}, "pods/eviction"),
		rule("apps", []string{"list", "watch"}, "daemonsets"),
	}
}

// LeaderUpstreamRoles returns the built-in ClusterRoles that the leader has in addition to
// [LeaderRules], by the name of their binding. The autoscaler needs them to run the scheduler's
// plugins, and the node controller to watch volumes.
func LeaderUpstreamRoles() map[string]string {
	return map[string]string{
		"moot:leader:scheduler": "system:kube-scheduler",
		"moot:leader:volumes":   "system:volume-scheduler",
	}
}
