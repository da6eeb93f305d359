package kubelet

import (
	"context"
	"errors"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	storagev1 "k8s.io/api/storage/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/wait"
	"k8s.io/client-go/kubernetes/fake"
	"k8s.io/kubernetes/pkg/volume/csi"
)

// The attach controller of a tenure changes process-wide CSI state. That change must be
// undone.
func TestCSINodeStaysThisNodes(t *testing.T) {
	client := fake.NewClientset(&corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: "n1"}})
	controller := csiHost{client: client} // the controller runs on no node
	if err := csi.ProbeVolumePlugins()[0].Init(controller); err != nil {
		t.Fatal(err)
	}
	before := csiNode
	if err := before.InitializeCSINodeWithAnnotation(); err == nil {
		t.Fatal("the controller's CSINode can be written: there is nothing to undo")
	}
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- keepCSINode(ctx, "n1", client) }()
	for range 2 {
		err := wait.PollUntilContextTimeout(ctx, 10*time.Millisecond, 20*time.Second, true, func(context.Context) (bool, error) {
			return csiNode.InitializeCSINodeWithAnnotation() == nil, nil
		})
		if err != nil {
			t.Fatal(err)
		}
		csiNode = before
	}
	if _, err := client.StorageV1().CSINodes().Get(ctx, "n1", metav1.GetOptions{}); err != nil {
		t.Error(err)
	}
	cancel()
	if err := <-done; err != nil {
		t.Error(err)
	}
}

// The kubelet may have created the CSINode through a separate manager.
func TestDriversRegisterWithAnExistingCSINode(t *testing.T) {
	owner := metav1.OwnerReference{Kind: "Node", Name: "n1", UID: "uid"}
	client := fake.NewClientset(
		&corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: "n1", UID: owner.UID}},
		&storagev1.CSINode{ObjectMeta: metav1.ObjectMeta{Name: "n1", OwnerReferences: []metav1.OwnerReference{owner}}})
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := errors.Join(keepCSINode(ctx, "n1", client), csiNode.InstallCSIDriver("disk.example", "n1", 0, nil)); err != nil {
		t.Fatal(err)
	}
	got, err := client.StorageV1().CSINodes().Get(t.Context(), "n1", metav1.GetOptions{})
	if err != nil || got.OwnerReferences[0].UID != owner.UID || len(got.Spec.Drivers) != 1 {
		t.Errorf("%+v, %v", got, err)
	}
}
