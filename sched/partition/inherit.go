package partition

import (
	"context"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// maxOwners limits the length of an owner chain, which may be a cycle.
const maxOwners = 5

// Lookup returns the object that a reference names, or nil if there is none.
type Lookup func(ctx context.Context, namespace string, ref metav1.OwnerReference) (metav1.Object, error)

// Inherit returns the policy that the nearest owner of an object, or else its namespace, has
// chosen. With an error it still returns the best answer it has.
func Inherit(ctx context.Context, object metav1.Object, lookup Lookup) (Policy, error) {
	namespace := object.GetNamespace()
	var failed error
	for ref, depth := Owner(object), 0; ref != nil && depth < maxOwners; depth++ {
		var owner metav1.Object
		if owner, failed = lookup(ctx, namespace, *ref); owner == nil {
			break
		}
		above := Owner(owner)
		// A Deployment copies its annotations to its ReplicaSet, and never removes them there.
		copied := ref.Kind == "ReplicaSet" && above != nil && above.Kind == "Deployment"
		if policy := Annotated(owner); policy != "" && !copied {
			return policy, nil
		}
		ref = above
	}
	found, err := lookup(ctx, "", metav1.OwnerReference{APIVersion: "v1", Kind: "Namespace", Name: namespace})
	if found == nil {
		if failed == nil {
			failed = err
		}
		return "", failed
	}
	return Annotated(found), failed
}
