package api_test

import (
	"net/http"
	"testing"
	"time"

	rbacv1 "k8s.io/api/rbac/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/rest"
)

// ownPath is served alongside the Kubernetes API.
const ownPath = "/moot/test"

// checkPaths checks that only authorized users can read Moot's own paths.
func checkPaths(t *testing.T, n *node) {
	ask := func(user, method string) int {
		t.Helper()
		config := rest.CopyConfig(n.admin)
		config.Impersonate.UserName = user
		client, err := rest.HTTPClientFor(config)
		check(t, err)
		req, err := http.NewRequestWithContext(t.Context(), method, config.Host+ownPath, nil)
		check(t, err)
		resp, err := client.Do(req)
		check(t, err)
		check(t, resp.Body.Close())
		return resp.StatusCode
	}
	if code := ask("", http.MethodGet); code != http.StatusOK {
		t.Errorf("the administrator gets status %d", code)
	}
	if code := ask("", http.MethodPost); code != http.StatusMethodNotAllowed {
		t.Errorf("a write by the administrator gets status %d", code)
	}
	if code := ask("jane", http.MethodGet); code != http.StatusForbidden {
		t.Errorf("a user without permission gets status %d", code)
	}
	name := metav1.ObjectMeta{Name: "reads-moot"}
	_, err := n.client.RbacV1().ClusterRoles().Create(t.Context(), &rbacv1.ClusterRole{
		ObjectMeta: name, Rules: []rbacv1.PolicyRule{{Verbs: []string{"get"}, NonResourceURLs: []string{ownPath}}},
	}, metav1.CreateOptions{})
	check(t, err)
	_, err = n.client.RbacV1().ClusterRoleBindings().Create(t.Context(), &rbacv1.ClusterRoleBinding{
		ObjectMeta: name, RoleRef: rbacv1.RoleRef{APIGroup: rbacv1.GroupName, Kind: "ClusterRole", Name: name.Name},
		Subjects: []rbacv1.Subject{{APIGroup: rbacv1.GroupName, Kind: rbacv1.UserKind, Name: "jane"}},
	}, metav1.CreateOptions{})
	check(t, err)
	for began := time.Now(); ask("jane", http.MethodGet) != http.StatusOK; { // the server learns of the grant a moment later
		if time.Since(began) > patience {
			t.Fatal("a user with permission is refused")
		}
	}
}
