package node

import (
	"context"
	"errors"
	"fmt"

	admissionv1 "k8s.io/api/admissionregistration/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	applyv1 "k8s.io/client-go/applyconfigurations/admissionregistration/v1"
	"k8s.io/client-go/kubernetes"
	security "k8s.io/pod-security-admission/api"
)

// PodSecurity is the Pod Security level for new namespaces that specify none. It implements
// pflag.Value.
type PodSecurity string

// podSecurityAsIs is the value of an unset flag.
const podSecurityAsIs PodSecurity = "" // keep the cluster's current setting

// String returns the level's name.
func (p *PodSecurity) String() string { return string(*p) }

// Type lists the allowed values for the flag's help.
func (p *PodSecurity) Type() string { return "privileged|baseline|restricted" }

// Set parses a level.
func (p *PodSecurity) Set(s string) error {
	level, err := security.ParseLevel(s)
	if err != nil || s == "" {
		return errors.New("must be privileged, baseline or restricted")
	}
	*p = PodSecurity(level)
	return nil
}

const podSecurityPolicy = "moot-pod-security"

// ensurePodSecurity installs an admission policy that labels new namespaces with the level.
func (n *Node) ensurePodSecurity(ctx context.Context, client kubernetes.Interface) error {
	policies, bindings := client.AdmissionregistrationV1().MutatingAdmissionPolicies(), client.AdmissionregistrationV1().MutatingAdmissionPolicyBindings()
	switch n.cfg.PodSecurity {
	case podSecurityAsIs:
		return nil
	case PodSecurity(security.LevelPrivileged): // the same as no label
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
