package node

import (
	"context"
	"fmt"
	"time"

	admissionv1 "k8s.io/api/admissionregistration/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	applyv1 "k8s.io/client-go/applyconfigurations/admissionregistration/v1"
	"k8s.io/client-go/kubernetes"
	security "k8s.io/pod-security-admission/api"

	"github.com/mootkube/moot/gossip/wake"
	"github.com/mootkube/moot/node/config"
	"github.com/mootkube/moot/node/dns"
	"github.com/mootkube/moot/node/pki"
	"github.com/mootkube/moot/node/volume"
)

// The timeout for writing the objects that the daemon's components need, and the delay before a
// retry.
const (
	objectsWithin = 15 * time.Second
	objectsRetry  = 5 * time.Second
)

// objectsComponent creates the API objects that the daemon's components need. Startup waits for the
// first attempt only, and retries continue in the background: a webhook whose pod is down, perhaps
// on this node, may reject the writes.
func (n *Node) objectsComponent(keys *pki.Bundle) component {
	return component{name: "cluster objects", stopWithin: quickStop, run: func(ctx context.Context, ready func()) error {
		for {
			attempt, cancel := context.WithTimeout(ctx, objectsWithin)
			err := n.ensureObjects(attempt, keys)
			cancel()
			ready()
			if err == nil {
				<-ctx.Done()
				return nil
			}
			n.log.Warn("could not update the objects for DNS and volumes; retrying", "err", err)
			if !wake.Sleep(ctx, objectsRetry) {
				return nil
			}
		}
	}}
}

// ensureObjects creates or updates the objects for volumes, DNS and pod security.
func (n *Node) ensureObjects(ctx context.Context, keys *pki.Bundle) error {
	client, err := adminClient(keys)
	if err != nil {
		return err
	}
	if err := volume.Ensure(ctx, client); err != nil {
		return err
	}
	if err := dns.Ensure(ctx, client, dns.Objects(n.cfg.DNSServiceIPs(), n.cfg.ClusterDomain)); err != nil {
		return err
	}
	return n.ensurePodSecurity(ctx, client)
}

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
			if !wake.Sleep(ctx, roleRetry) {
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

const podSecurityPolicy = "moot-pod-security"

// ensurePodSecurity installs an admission policy that labels new namespaces with the level.
func (n *Node) ensurePodSecurity(ctx context.Context, client kubernetes.Interface) error {
	policies, bindings := client.AdmissionregistrationV1().MutatingAdmissionPolicies(), client.AdmissionregistrationV1().MutatingAdmissionPolicyBindings()
	switch n.cfg.PodSecurity {
	case config.PodSecurityAsIs:
		return nil
	case config.PodSecurity(security.LevelPrivileged): // the same as no label
		err := bindings.Delete(ctx, podSecurityPolicy, metav1.DeleteOptions{})
		if err == nil || apierrors.IsNotFound(err) {
			err = policies.Delete(ctx, podSecurityPolicy, metav1.DeleteOptions{})
		}
		if err != nil && !apierrors.IsNotFound(err) {
			return fmt.Errorf("remove the default pod security level: %w", err)
		}
		return nil
	}
	as := metav1.ApplyOptions{FieldManager: "moot", Force: true}
	label := fmt.Sprintf("Object{metadata: Object.metadata{labels: {%q: %q}}}", security.EnforceLevelLabel, n.cfg.PodSecurity)
	policy := applyv1.MutatingAdmissionPolicy(podSecurityPolicy).WithSpec(applyv1.MutatingAdmissionPolicySpec().
		WithFailurePolicy(admissionv1.Fail).WithReinvocationPolicy(admissionv1.NeverReinvocationPolicy).
		WithMatchConstraints(applyv1.MatchResources().WithResourceRules(applyv1.NamedRuleWithOperations().
			WithAPIGroups("").WithAPIVersions("v1").WithResources("namespaces").WithOperations(admissionv1.Create))).
		WithMatchConditions(applyv1.MatchCondition().WithName("names-no-level").
			WithExpression(fmt.Sprintf("!has(object.metadata.labels) || !(%q in object.metadata.labels)", security.EnforceLevelLabel))).
		WithMutations(applyv1.Mutation().WithPatchType(admissionv1.PatchTypeApplyConfiguration).
			WithApplyConfiguration(applyv1.ApplyConfiguration().WithExpression(label))))
	if _, err := policies.Apply(ctx, policy, as); err != nil {
		return fmt.Errorf("set the default pod security level: %w", err)
	}
	binding := applyv1.MutatingAdmissionPolicyBinding(podSecurityPolicy).WithSpec(applyv1.MutatingAdmissionPolicyBindingSpec().WithPolicyName(podSecurityPolicy))
	if _, err := bindings.Apply(ctx, binding, as); err != nil {
		return fmt.Errorf("set the default pod security level: %w", err)
	}
	return nil
}
