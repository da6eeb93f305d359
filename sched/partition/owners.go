package partition

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/util/validation"
	"k8s.io/client-go/discovery"
	"k8s.io/client-go/metadata"
	"k8s.io/client-go/rest"
)

// lookupTimeout keeps a custom resource whose webhook is down from holding up its pods.
const lookupTimeout = 2 * time.Second

// BuiltIn lists the built-in kinds from which pods inherit a policy, with their resources.
func BuiltIn() map[schema.GroupVersionKind]string {
	return map[schema.GroupVersionKind]string{
		{Version: "v1", Kind: "Namespace"}:                  "namespaces",
		{Version: "v1", Kind: "ReplicationController"}:      "replicationcontrollers",
		{Group: "apps", Version: "v1", Kind: "Deployment"}:  "deployments",
		{Group: "apps", Version: "v1", Kind: "ReplicaSet"}:  "replicasets",
		{Group: "apps", Version: "v1", Kind: "StatefulSet"}: "statefulsets",
		{Group: "apps", Version: "v1", Kind: "DaemonSet"}:   "daemonsets",
		{Group: "batch", Version: "v1", Kind: "Job"}:        "jobs",
		{Group: "batch", Version: "v1", Kind: "CronJob"}:    "cronjobs",
	}
}

// Owners reads the metadata of workloads and namespaces from the API. It may be used from many
// goroutines.
type Owners struct {
	objects   metadata.Interface
	discovery *discovery.DiscoveryClient
	resources sync.Map // schema.GroupVersionKind → metav1.APIResource; only kinds that exist
}

// NewOwners returns an Owners. config needs permission to list all resources.
func NewOwners(config *rest.Config) (*Owners, error) {
	config = rest.CopyConfig(config)
	config.QPS, config.Timeout = -1, lookupTimeout // the API server is in the same process
	o := &Owners{}
	var err error
	if o.objects, err = metadata.NewForConfig(config); err == nil {
		o.discovery, err = discovery.NewDiscoveryClientForConfig(config)
	}
	if err != nil {
		return nil, fmt.Errorf("make client for the owners of pods: %w", err)
	}
	for kind, name := range BuiltIn() {
		o.resources.Store(kind, metav1.APIResource{Name: name, Namespaced: kind.Kind != "Namespace"})
	}
	return o, nil
}

// Get is a [Lookup].
func (o *Owners) Get(ctx context.Context, namespace string, ref metav1.OwnerReference) (metav1.Object, error) {
	kind := schema.FromAPIVersionAndKind(ref.APIVersion, ref.Kind)
	resource, err := o.resourceOf(kind)
	if err != nil || resource.Name == "" {
		return nil, err
	}
	if !resource.Namespaced {
		namespace = ""
	}
	objects := o.objects.Resource(kind.GroupVersion().WithResource(resource.Name)).Namespace(namespace)
	for _, version := range []string{"0", ""} { // from the cache first
		list, err := objects.List(ctx, metav1.ListOptions{ResourceVersion: version, FieldSelector: fields.OneTermEqualSelector("metadata.name", ref.Name).String()})
		if err != nil && !apierrors.IsNotFound(err) {
			return nil, fmt.Errorf("read %s %s: %w", ref.Kind, ref.Name, err)
		}
		if err == nil && len(list.Items) == 1 && Matches(ref, &list.Items[0]) {
			return &list.Items[0], nil
		}
	}
	return nil, nil
}

// Matches reports whether an object of the right kind and name is the one that ref means.
func Matches(ref metav1.OwnerReference, object metav1.Object) bool {
	return ref.UID == "" || ref.UID == object.GetUID()
}

// resourceOf returns the resource of a kind. Its name is empty if the kind does not exist or is not
// a workload.
func (o *Owners) resourceOf(kind schema.GroupVersionKind) (none metav1.APIResource, err error) {
	if known, ok := o.resources.Load(kind); ok {
		return known.(metav1.APIResource), nil
	}
	// Group and version come from users and become part of a URL. The core group fails this check
	// too; it has no other workloads.
	if len(validation.IsDNS1123Subdomain(kind.Group))+len(validation.IsDNS1123Label(kind.Version)) > 0 {
		return none, nil
	}
	list, err := o.discovery.ServerResourcesForGroupVersion(kind.GroupVersion().String())
	if apierrors.IsNotFound(err) {
		return none, nil
	}
	if err != nil {
		return none, fmt.Errorf("find the resource of %s: %w", kind.Kind, err)
	}
	for _, resource := range list.APIResources {
		if resource.Kind == kind.Kind && !strings.Contains(resource.Name, "/") {
			o.resources.Store(kind, resource)
			return resource, nil
		}
	}
	return none, nil
}
