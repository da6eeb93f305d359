package nodes

import (
	"testing"

	coordinationv1 "k8s.io/api/coordination/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes/fake"
)

// TestLeaseIsLeftToItsNode checks that the leader does not write a Lease that its kubelet renews,
// because one of the two writes would conflict.
func TestLeaseIsLeftToItsNode(t *testing.T) {
	lease := &coordinationv1.Lease{ObjectMeta: metav1.ObjectMeta{Name: "n2", Namespace: corev1.NamespaceNodeLease, ResourceVersion: "1"}}
	nc := &reconciler{client: fake.NewClientset(lease)}
	reconcile := func() bool {
		renewed, err := nc.renewed(t.Context(), "n2")
		if err != nil {
			t.Fatal(err)
		}
		return renewed
	}
	for i := range leaseIdleChecks {
		if !reconcile() {
			t.Fatalf("check %d: the Lease counts as idle", i)
		}
	}
	if reconcile() {
		t.Error("an idle Lease counts as renewed")
	}
	lease.ResourceVersion = "2"
	if _, err := nc.client.CoordinationV1().Leases(lease.Namespace).Update(t.Context(), lease, metav1.UpdateOptions{}); err != nil {
		t.Fatal(err)
	}
	if !reconcile() {
		t.Error("a renewal is not noticed")
	}
	if renewed, err := nc.renewed(t.Context(), "n3"); renewed || err != nil {
		t.Errorf("a Lease that does not exist: renewed is %t, %v", renewed, err)
	}
}
