package volume

import (
	"context"
	"encoding/json"
	"fmt"

	corev1 "k8s.io/api/core/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	storagev1 "k8s.io/api/storage/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/kubernetes"

	"github.com/mootkube/moot/node/pki"
)

const (
	// upstreamBinding names the binding to upstream's role for provisioners.
	upstreamBinding = "system:moot:volume"
	upstreamRole    = "system:persistent-volume-provisioner"
	// ownRole names the role with the remaining permissions, and its binding.
	ownRole = "system:moot:local-path"
)

// ClassName is the StorageClass that claims get when they name none.
const ClassName = "local-path"

const defaultClass = "storageclass.kubernetes.io/is-default-class"

// class returns the initial StorageClass. The user may change it afterwards, for example remove its
// annotation to make another class the default.
func class() *storagev1.StorageClass {
	reclaim := corev1.PersistentVolumeReclaimDelete
	binding := storagev1.VolumeBindingWaitForFirstConsumer
	return &storagev1.StorageClass{
		ObjectMeta:        metav1.ObjectMeta{Name: ClassName, Annotations: map[string]string{defaultClass: "true"}},
		Provisioner:       Name,
		ReclaimPolicy:     &reclaim,
		VolumeBindingMode: &binding,
	}
}

// binding gives the provisioners of all nodes the rights of a role.
func binding(name, role string) *rbacv1.ClusterRoleBinding {
	return &rbacv1.ClusterRoleBinding{
		TypeMeta:   metav1.TypeMeta{APIVersion: rbacv1.SchemeGroupVersion.String(), Kind: "ClusterRoleBinding"},
		ObjectMeta: metav1.ObjectMeta{Name: name},
		Subjects:   []rbacv1.Subject{{Kind: rbacv1.GroupKind, APIGroup: rbacv1.GroupName, Name: pki.GroupVolume}},
		RoleRef:    rbacv1.RoleRef{APIGroup: rbacv1.GroupName, Kind: "ClusterRole", Name: role},
	}
}

// role returns the permissions that upstream's role lacks: patching the finalizers of volumes, and
// reading nodes.
func role() *rbacv1.ClusterRole {
	return &rbacv1.ClusterRole{
		TypeMeta:   metav1.TypeMeta{APIVersion: rbacv1.SchemeGroupVersion.String(), Kind: "ClusterRole"},
		ObjectMeta: metav1.ObjectMeta{Name: ownRole},
		Rules: []rbacv1.PolicyRule{
			{APIGroups: []string{""}, Resources: []string{"persistentvolumes"}, Verbs: []string{"patch"}},
			{APIGroups: []string{""}, Resources: []string{"nodes"}, Verbs: []string{"get", "list", "watch"}},
		},
	}
}

// Ensure creates the provisioners' RBAC objects, and the StorageClass if it is missing. client
// needs administrator rights.
func Ensure(ctx context.Context, client kubernetes.Interface) error {
	roles := client.RbacV1().ClusterRoles()
	if err := apply(ctx, roles.Patch, role(), ownRole); err != nil {
		return err
	}
	bindings := client.RbacV1().ClusterRoleBindings()
	if err := apply(ctx, bindings.Patch, binding(upstreamBinding, upstreamRole), upstreamBinding); err != nil {
		return err
	}
	if err := apply(ctx, bindings.Patch, binding(ownRole, ownRole), ownRole); err != nil {
		return err
	}
	_, err := client.StorageV1().StorageClasses().Create(ctx, class(), metav1.CreateOptions{FieldManager: "moot"})
	if err != nil && !apierrors.IsAlreadyExists(err) {
		return fmt.Errorf("create StorageClass %s: %w", ClassName, err)
	}
	return nil
}

// apply writes an object with server-side apply, and overrides changes by others.
func apply[T any](ctx context.Context,
	patch func(context.Context, string, types.PatchType, []byte, metav1.PatchOptions, ...string) (T, error),
	object runtime.Object, name string,
) error {
	kind := object.GetObjectKind().GroupVersionKind().Kind
	body, err := json.Marshal(object)
	if err != nil {
		return fmt.Errorf("encode %s: %w", kind, err)
	}
	force := true
	if _, err := patch(ctx, name, types.ApplyPatchType, body, metav1.PatchOptions{FieldManager: "moot", Force: &force}); err != nil {
		return fmt.Errorf("apply %s %s: %w", kind, name, err)
	}
	return nil
}
