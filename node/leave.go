package node

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/wait"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/tools/clientcmd"

	"github.com/mootkube/moot/node/pki"
)

// How long a leaving node waits for its pods to stop, and for the other members to replicate its
// changes.
const (
	drainWithin = 2 * time.Minute
	leaveWithin = 30 * time.Second
	drainPoll   = 500 * time.Millisecond
)

// departure implements [Cluster]: it removes this node or another member.
type departure struct {
	n       *Node
	keys    *pki.Bundle
	replica *replica
	member  *membership
}

// Leave drains this node, hands over its work and stops the daemon permanently.
func (d *departure) Leave(ctx context.Context, say func(string)) error {
	client, err := adminClient(d.keys)
	if err != nil {
		return err
	}
	others := 0
	for _, m := range d.replica.agent.Members() {
		if m.Live() && !m.Self {
			others++
		}
	}
	if others == 0 {
		return errors.New("no other member is alive, so data that only this node has would be lost; stop the daemon instead, or remove its data directory")
	}
	say("moving pods away")
	if err := drain(ctx, client, d.n.cfg.NodeName); err != nil {
		return err
	}
	say("handing over")
	// From here on, continue even if the client disconnects. A node without its Node object is
	// useless, and the kubelet does not recreate it.
	leaving, cancel := context.WithTimeout(context.WithoutCancel(ctx), leaveWithin)
	defer cancel()
	node, err := takeNode(leaving, client, d.n.cfg.NodeName)
	if err != nil {
		return err
	}
	d.n.park(leaving, d.replica.once) // so that the others do not need its vote
	d.n.leaving.Store(true)           // it expects its own removal from now on
	if err := d.replica.agent.Leave(leaving); err != nil {
		d.n.leaving.Store(false)
		d.replica.once.agent.Stay()
		staying, cancel := context.WithTimeout(context.WithoutCancel(ctx), leaveWithin)
		defer cancel()
		return errors.Join(fmt.Errorf("%w; this node stays a member: try again, or kubectl uncordon %s", err, d.n.cfg.NodeName), recreateNode(staying, client, node))
	}
	if err := d.n.updateMembership(d.member, func() { d.member.Left, d.member.Secret = true, true }); err != nil {
		return err
	}
	say("left; the daemon stops")
	d.n.leftOnce.Do(func() { close(d.n.left) })
	return nil
}

// Remove deletes a member from the member list, locks its machine out, and deletes its Node and
// pods. It rejects a live member unless force is set.
func (d *departure) Remove(ctx context.Context, name string, force bool, say func(string)) error {
	if name == d.n.cfg.NodeName {
		return errors.New("cannot remove the local node; run moot leave instead")
	}
	client, err := adminClient(d.keys)
	if err != nil {
		return err
	}
	if err := d.n.removeMember(ctx, d.replica, name, force); err != nil {
		return err
	}
	say("deleting its Node and pods")
	return deleteNodeAndPods(ctx, client, name)
}

// deleteSecrets deletes the cluster's keys, the kubeconfig and the store, which contains Secrets,
// from a node that has left.
func (c *Config) deleteSecrets() error {
	var errs []error
	for _, path := range []string{c.pkiDir(), c.storeDir(), c.KubeconfigPath()} {
		errs = append(errs, os.RemoveAll(path))
	}
	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("delete the cluster's keys and objects: %w; run moot reset", err)
	}
	return nil
}

func adminClient(keys *pki.Bundle) (kubernetes.Interface, error) {
	config, err := clientcmd.BuildConfigFromFlags("", keys.Admin)
	if err != nil {
		return nil, fmt.Errorf("load administrator's kubeconfig: %w", err)
	}
	config.QPS = -1 // the API server is in the same process
	client, err := kubernetes.NewForConfig(config)
	if err != nil {
		return nil, fmt.Errorf("create administrator's client: %w", err)
	}
	return client, nil
}

// drain cordons the node, deletes the pods that can move to another node, and waits until they are
// gone.
func drain(ctx context.Context, client kubernetes.Interface, node string) error {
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

// takeNode calls deleteNodeAndPods and returns the deleted Node, or nil if there was none.
func takeNode(ctx context.Context, client kubernetes.Interface, name string) (*corev1.Node, error) {
	node, err := client.CoreV1().Nodes().Get(ctx, name, metav1.GetOptions{})
	switch {
	case apierrors.IsNotFound(err):
		node = nil
	case err != nil:
		return nil, fmt.Errorf("read node %s: %w", name, err)
	}
	return node, deleteNodeAndPods(ctx, client, name)
}

// recreateNode creates a Node again that takeNode deleted. The kubelet only registers it at
// startup.
func recreateNode(ctx context.Context, client kubernetes.Interface, node *corev1.Node) error {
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

// deleteNodeAndPods deletes a Node and its pods. The pods get no grace period, because no kubelet
// is left to stop them.
func deleteNodeAndPods(ctx context.Context, client kubernetes.Interface, node string) error {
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
