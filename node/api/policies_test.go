package api_test

import (
	"context"
	"fmt"
	"testing"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/dynamic"

	"github.com/mootkube/moot/sched/partition"
)

// policyPatch sets the partition policy; the value is JSON.
func policyPatch(value string) []byte {
	return fmt.Appendf(nil, `{"metadata":{"annotations":{%q:%s}}}`, partition.Annotation, value)
}

// checkPolicyChanges checks that setting and removing a Deployment's policy propagates to its pods.
func checkPolicyChanges(t *testing.T, p *plane, name string) {
	t.Helper()
	for _, step := range []struct {
		value string
		want  partition.Policy
	}{{`"once"`, partition.Once}, {"null", partition.Everywhere}} {
		_, err := p.client.AppsV1().Deployments("default").Patch(t.Context(), name, types.MergePatchType, policyPatch(step.value), metav1.PatchOptions{})
		check(t, err)
		await(t, "pods with the policy "+string(step.want), func(context.Context) bool {
			pods := podsByName(t, p, name)
			for _, pod := range pods {
				if partition.Of(pod) != step.want {
					return false
				}
			}
			return len(pods) > 0
		})
	}
}

// checkCustomOwner checks that a new pod inherits the policy of the Boat that checkCustomResource
// created. A missing owner does not prevent a pod's creation.
func checkCustomOwner(t *testing.T, p *plane) {
	t.Helper()
	objects, err := dynamic.NewForConfig(p.admin)
	check(t, err)
	boats := objects.Resource(schema.GroupVersionResource{Group: "example.org", Version: "v1", Resource: "boats"}).Namespace("default")
	if _, err := boats.Patch(t.Context(), "one", types.MergePatchType, policyPatch(`"twice"`), metav1.PatchOptions{}); !apierrors.IsInvalid(err) {
		t.Errorf("an invalid policy of a custom resource: %v", err)
	}
	boat, err := boats.Patch(t.Context(), "one", types.MergePatchType, policyPatch(`"once"`), metav1.PatchOptions{})
	check(t, err)
	_, err = p.client.CoreV1().ServiceAccounts("default").Create(t.Context(), &corev1.ServiceAccount{ObjectMeta: metav1.ObjectMeta{Name: "crew"}}, metav1.CreateOptions{})
	check(t, err)
	for owner, want := range map[metav1.OwnerReference]partition.Policy{
		{APIVersion: "example.org/v1", Kind: "Boat", Name: "one", UID: boat.GetUID()}: partition.Once,
		{APIVersion: "example.org/v1", Kind: "Boat", Name: "one", UID: "another"}:     partition.Everywhere,
		{APIVersion: "example.org/v9", Kind: "Boat", Name: "one", UID: boat.GetUID()}: partition.Everywhere,
		{APIVersion: "../..", Kind: "Boat", Name: "a,b=c", UID: boat.GetUID()}:        partition.Everywhere,
	} {
		await(t, fmt.Sprintf("a pod of %+v with the policy %s", owner, want), func(ctx context.Context) bool { // the cache may be behind
			pod, err := p.client.CoreV1().Pods("default").Create(ctx, &corev1.Pod{
				ObjectMeta: metav1.ObjectMeta{Name: "sailor", OwnerReferences: []metav1.OwnerReference{owner}},
				Spec:       corev1.PodSpec{ServiceAccountName: "crew", Containers: []corev1.Container{{Name: "c", Image: "none"}}},
			}, metav1.CreateOptions{DryRun: []string{metav1.DryRunAll}})
			return err == nil && partition.Of(pod) == want
		})
	}
}
