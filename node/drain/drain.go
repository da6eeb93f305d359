// Package drain takes the pods and the Node of a member out of the API when it leaves or is removed.
package drain

import (
	"context"
	"errors"
	"fmt"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/wait"
	"k8s.io/client-go/kubernetes"
)

const (
	drainWithin = 2 * time.Minute
	drainPoll   = 500 * time.Millisecond
)

// Pods cordons the node, deletes the pods that can move to another node, and waits until they are
// gone.
func Pods(ctx context.Context, client kubernetes.Interface, node string) error {
	ctx, cancel := context.WithTimeout(ctx, drainWithin)
	defer cancel()
	patch := []byte(`{"spec":{"unschedulable":true}}`)
	_, err := client.CoreV1().Nodes().Patch(ctx, node, types.StrategicMergePatchType, patch, metav1.PatchOptions{})
	if apierrors.IsNotFound(err) {
		return nil // it never ran pods
	}
	if err != nil {
		return fmt.Errorf("cordon node %s: %w", node, err)
	}
	err = wait.PollUntilContextCancel(ctx, drainPoll, true, func(ctx context.Context) (bool, error) {
		pods, err := podsOf(ctx, client, node)
		if err != nil {
			return false, nil // retry
		}
		left := 0
		for i := range pods {
			pod := &pods[i]
			if isNodeBound(pod) {
				continue
			}
			left++
			if pod.DeletionTimestamp == nil {
				_ = client.CoreV1().Pods(pod.Namespace).Delete(ctx, pod.Name, metav1.DeleteOptions{}) // the next poll retries
			}
		}
		return left == 0, nil
	})
	if err != nil {
		return fmt.Errorf("wait for the pods of %s to stop: %w", node, err)
	}
	return nil
}

// isNodeBound reports whether a pod cannot move: it is a mirror pod or belongs to a DaemonSet.
func isNodeBound(pod *corev1.Pod) bool {
	if _, mirror := pod.Annotations[corev1.MirrorPodAnnotationKey]; mirror {
		return true
	}
	owner := metav1.GetControllerOf(pod)
	return owner != nil && owner.Kind == "DaemonSet"
}

func podsOf(ctx context.Context, client kubernetes.Interface, node string) ([]corev1.Pod, error) {
	list, err := client.CoreV1().Pods("").List(ctx, metav1.ListOptions{FieldSelector: "spec.nodeName=" + node})
	if err != nil {
		return nil, fmt.Errorf("list pods of %s: %w", node, err)
	}
	return list.Items, nil
}

// TakeNode calls DeleteNode and returns the deleted Node, or nil if there was none.
func TakeNode(ctx context.Context, client kubernetes.Interface, name string) (*corev1.Node, error) {
	node, err := client.CoreV1().Nodes().Get(ctx, name, metav1.GetOptions{})
	switch {
	case apierrors.IsNotFound(err):
		node = nil
	case err != nil:
		return nil, fmt.Errorf("read node %s: %w", name, err)
	}
	return node, DeleteNode(ctx, client, name)
}

// RecreateNode creates a Node again that TakeNode deleted. The kubelet only registers it at
// startup.
func RecreateNode(ctx context.Context, client kubernetes.Interface, node *corev1.Node) error {
	if node == nil {
		return nil
	}
	node = node.DeepCopy()
	node.UID, node.ResourceVersion = "", ""
	if _, err := client.CoreV1().Nodes().Create(ctx, node, metav1.CreateOptions{}); err != nil && !apierrors.IsAlreadyExists(err) {
		return fmt.Errorf("recreate node %s: %w; restart its daemon", node.Name, err)
	}
	return nil
}

// DeleteNode deletes a Node and its pods. The pods get no grace period, because no kubelet
// is left to stop them.
func DeleteNode(ctx context.Context, client kubernetes.Interface, node string) error {
	pods, err := podsOf(ctx, client, node)
	if err != nil {
		return err
	}
	var errs []error
	var now int64
	for i := range pods {
		err := client.CoreV1().Pods(pods[i].Namespace).Delete(ctx, pods[i].Name, metav1.DeleteOptions{GracePeriodSeconds: &now})
		if err != nil && !apierrors.IsNotFound(err) {
			errs = append(errs, fmt.Errorf("delete pod %s/%s: %w", pods[i].Namespace, pods[i].Name, err))
		}
	}
	if err := client.CoreV1().Nodes().Delete(ctx, node, metav1.DeleteOptions{}); err != nil && !apierrors.IsNotFound(err) {
		errs = append(errs, fmt.Errorf("delete node %s: %w", node, err))
	}
	return errors.Join(errs...)
}
