package api

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"time"

	rbacv1 "k8s.io/api/rbac/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/wait"
	genericapiserver "k8s.io/apiserver/pkg/server"
	"k8s.io/client-go/kubernetes"
	"k8s.io/component-helpers/auth/rbac/reconciliation"
	"k8s.io/klog/v2"

	"github.com/mootkube/moot/node/pki"
	"github.com/mootkube/moot/sched"
)

// roleBinding binds a ClusterRole to a group of client certificates.
type roleBinding struct {
	role    string
	group   string
	binding string              // name of the binding; the default is the group's name
	rules   []rbacv1.PolicyRule // nil if the role is one of upstream's
	readers bool                // aggregate the role into view, edit and admin
}

// roleBindings returns the roles of the API server and of the leader. The leader's permissions
// are defined in sched/permissions.go. The daemon's other components create their own roles.
func roleBindings() []roleBinding {
	bindings := []roleBinding{
		{role: "system:kubelet-api-admin", group: pki.GroupKubeletAPI},
		{role: "moot:usage", group: pki.GroupKubeletAPI, binding: "moot:usage", readers: true, rules: []rbacv1.PolicyRule{
			{APIGroups: []string{"metrics.k8s.io"}, Resources: []string{"nodes", "pods"}, Verbs: []string{"get", "list"}},
		}},
		{role: "moot:leader", group: pki.GroupLeader, rules: sched.LeaderRules()},
	}
	for binding, role := range sched.LeaderUpstreamRoles() {
		bindings = append(bindings, roleBinding{role: role, group: pki.GroupLeader, binding: binding})
	}
	return bindings
}

// ensureRoles is a post-start hook like upstream's RBAC bootstrap. It creates missing roles and
// rules, and keeps the rules that an administrator added.
func ensureRoles(hook genericapiserver.PostStartHookContext) error {
	client, err := kubernetes.NewForConfig(hook.LoopbackClientConfig)
	if err != nil {
		return fmt.Errorf("ensure roles: %w", err)
	}
	var last error
	err = wait.PollUntilContextTimeout(hook, 50*time.Millisecond, time.Minute, true, func(context.Context) (bool, error) {
		last = reconcileRoles(client)
		return last == nil, nil
	})
	if err != nil && hook.Err() == nil {
		// Returning an error would end the process. The node can run without the roles, and the
		// next start tries again.
		klog.FromContext(hook).Error(errors.Join(err, last), "Cannot create all RBAC roles of the daemon")
	}
	return nil
}

func reconcileRoles(client kubernetes.Interface) error {
	for _, g := range roleBindings() {
		labels := map[string]string{"app.kubernetes.io/managed-by": "moot"}
		if g.rules != nil {
			role := &rbacv1.ClusterRole{ObjectMeta: metav1.ObjectMeta{Name: g.role, Labels: maps.Clone(labels)}, Rules: g.rules}
			if g.readers {
				for _, to := range []string{"view", "edit", "admin"} {
					role.Labels["rbac.authorization.k8s.io/aggregate-to-"+to] = "true"
				}
			}
			_, err := (&reconciliation.ReconcileRoleOptions{
				Role:    reconciliation.ClusterRoleRuleOwner{ClusterRole: role},
				Client:  reconciliation.ClusterRoleModifier{Client: client.RbacV1().ClusterRoles()},
				Confirm: true,
			}).Run()
			if err != nil {
				return fmt.Errorf("ensure cluster role %s: %w", g.role, err)
			}
		}
		binding := &rbacv1.ClusterRoleBinding{
			ObjectMeta: metav1.ObjectMeta{Name: cmp.Or(g.binding, g.group), Labels: labels},
			RoleRef:    rbacv1.RoleRef{APIGroup: rbacv1.GroupName, Kind: "ClusterRole", Name: g.role},
			Subjects:   []rbacv1.Subject{{APIGroup: rbacv1.GroupName, Kind: rbacv1.GroupKind, Name: g.group}},
		}
		_, err := (&reconciliation.ReconcileRoleBindingOptions{
			RoleBinding: reconciliation.ClusterRoleBindingAdapter{ClusterRoleBinding: binding},
			Client:      reconciliation.ClusterRoleBindingClientAdapter{Client: client.RbacV1().ClusterRoleBindings()},
			Confirm:     true,
		}).Run()
		if err != nil {
			return fmt.Errorf("bind cluster role %s: %w", g.role, err)
		}
	}
	return nil
}
