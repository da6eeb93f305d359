package node

import (
	"context"
	"fmt"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/kubernetes"

	"github.com/mootkube/moot/node/pki"
)

// roleLabel marks control-plane nodes, which in Moot are all nodes. Some operators select nodes by
// it.
const roleLabel = "node-role.kubernetes.io/control-plane"

// roleRetry is the delay between attempts until the kubelet has registered the Node.
const roleRetry = time.Second

// roleComponent labels this node once per daemon start. A kubelet is not allowed to set its own
// role.
func (n *Node) roleComponent(keys *pki.Bundle) (component, error) {
	client, err := adminClient(keys)
	if err != nil {
		return component{}, err
	}
	return component{name: "role", stopWithin: quickStop, run: func(ctx context.Context, ready func()) error {
		ready() // the node works without the label
		for logged := false; ; {
			err := labelRole(ctx, client, n.cfg.NodeName)
			if err == nil {
				break
			}
			if !logged && !apierrors.IsNotFound(err) { // not found: the kubelet has not registered the Node yet
				n.log.Warn("could not set the control-plane label on this node; retrying", "err", err)
				logged = true
			}
			if !sleep(ctx, roleRetry) {
				return nil
			}
		}
		<-ctx.Done()
		return nil
	}}, nil
}

// labelRole adds the role label to the Node, unless the Node has it with any value.
func labelRole(ctx context.Context, client kubernetes.Interface, name string) error {
	node, err := client.CoreV1().Nodes().Get(ctx, name, metav1.GetOptions{})
	if err != nil {
		return fmt.Errorf("read node %s: %w", name, err)
	}
	if _, has := node.Labels[roleLabel]; has {
		return nil
	}
	patch := fmt.Appendf(nil, `{"metadata":{"labels":{%q:""}}}`, roleLabel)
	if _, err := client.CoreV1().Nodes().Patch(ctx, name, types.StrategicMergePatchType, patch, metav1.PatchOptions{}); err != nil {
		return fmt.Errorf("label node %s: %w", name, err)
	}
	return nil
}
