package node

import (
	"testing"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes/fake"
)

func TestLabelRole(t *testing.T) {
	client := fake.NewClientset(
		&corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: "new", Labels: map[string]string{"disk": "ssd"}}},
		&corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: "labelled", Labels: map[string]string{roleLabel: "true"}}},
	)
	for name, want := range map[string]string{"new": "", "labelled": "true"} {
		if err := labelRole(t.Context(), client, name); err != nil {
			t.Fatal(err)
		}
		node, err := client.CoreV1().Nodes().Get(t.Context(), name, metav1.GetOptions{})
		if err != nil {
			t.Fatal(err)
		}
		if got, has := node.Labels[roleLabel]; !has || got != want {
			t.Errorf("%s has labels %v, want %s=%q", name, node.Labels, roleLabel, want)
		}
		if name == "new" && node.Labels["disk"] != "ssd" {
			t.Error("other labels were removed")
		}
	}
	if err := labelRole(t.Context(), client, "unregistered"); !apierrors.IsNotFound(err) {
		t.Errorf("missing Node: got %v, want not found so that the update is retried", err)
	}
}
