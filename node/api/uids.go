package api

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"slices"

	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apiserver/pkg/authentication/user"
	"k8s.io/apiserver/pkg/endpoints/request"
	"k8s.io/apiserver/pkg/registry/generic"
	storageapi "k8s.io/apiserver/pkg/storage"
	"k8s.io/apiserver/pkg/storage/storagebackend"
	"k8s.io/apiserver/pkg/storage/storagebackend/factory"
	corelisters "k8s.io/client-go/listers/core/v1"
	"k8s.io/client-go/tools/cache"
	"k8s.io/kubernetes/pkg/apis/apps"

	"github.com/mootkube/moot/node/pki"
)

// revisionAnnotation counts the rollouts of a Deployment. A ReplicaSet has it from its creation.
const revisionAnnotation = "deployment.kubernetes.io/revision"

// identities assigns deterministic UIDs. Several nodes may create the same object independently,
// for example during a partition. With the same UID, the copies merge into one object. This applies
// to objects whose name a controller derives from their owner, and to objects that API servers and
// leaders create on their own.
//
// The UID is a hash of the creator (an owner's UID, or the cluster), the object's key, the
// creator's revision number, and this node's memory of earlier objects with that key. The last two
// identify the incarnation, so a deleted and recreated object gets a new UID. The memory of a key
// is dropped some time after all nodes have seen the delete. By then the owner's revision has
// changed, or the name will not be used again: it contains a time, or the object was recreated at
// once.
//
// Pods never get such a UID, because two kubelets could then run different containers under one
// UID.
type identities struct {
	cluster    string
	past       func(key string) []byte
	namespaces corelisters.NamespaceLister
}

// decorate wraps the storage of a resource so that it assigns shared UIDs.
func (n *identities) decorate(options *generic.RESTOptions) {
	resource := options.StorageConfig.GroupResource
	if !mayShareUID(resource) {
		return
	}
	inner := options.Decorator
	options.Decorator = func(
		config *storagebackend.ConfigForResource, prefix string, keyFunc func(runtime.Object) (string, error),
		newFunc, newListFunc func() runtime.Object, attributes storageapi.AttrFunc,
		triggers storageapi.IndexerFuncs, indexers *cache.Indexers,
	) (storageapi.Interface, factory.DestroyFunc, error) {
		made, destroy, err := inner(config, prefix, keyFunc, newFunc, newListFunc, attributes, triggers, indexers)
		if err != nil {
			return made, destroy, err
		}
		return &identified{Interface: made, identities: n, resource: resource, prefix: config.Prefix}, destroy, nil
	}
}

// mayShareUID reports whether any objects of a resource may get a shared UID.
func mayShareUID(resource schema.GroupResource) bool {
	switch resource.Resource {
	case "pods", "events", "leases":
		return false
	}
	return true
}

// identified is the storage of one resource.
type identified struct {
	storageapi.Interface
	identities *identities
	resource   schema.GroupResource
	prefix     string // of the key in the store
}

// Create gives obj its shared UID if it has one.
func (s *identified) Create(ctx context.Context, key string, obj, out runtime.Object, ttl uint64) error {
	if object, err := meta.Accessor(obj); err == nil {
		if creator := s.identities.creator(ctx, s.resource, obj, object); creator != "" {
			object.SetUID(s.identities.uid(creator, s.prefix+key))
		}
	}
	return s.Interface.Create(ctx, key, obj, out, ttl)
}

// creator returns on whose behalf obj is created, including that creator's revision number. It
// returns "" if no other node would create the same object.
func (n *identities) creator(ctx context.Context, resource schema.GroupResource, obj runtime.Object, object metav1.Object) string {
	owner := metav1.GetControllerOf(object)
	switch {
	case owner != nil && resource == schema.GroupResource{Group: "apps", Resource: "replicasets"}:
		if revision := object.GetAnnotations()[revisionAnnotation]; owner.Kind == "Deployment" && revision != "" {
			return "owner " + string(owner.UID) + " " + revision
		}
	case owner != nil && resource == schema.GroupResource{Group: "apps", Resource: "controllerrevisions"}:
		if revision, ok := obj.(*apps.ControllerRevision); ok {
			return fmt.Sprintf("owner %s %d", owner.UID, revision.Revision)
		}
	case owner != nil && resource == schema.GroupResource{Group: "batch", Resource: "jobs"}:
		if owner.Kind == "CronJob" { // the name contains the time
			return "owner " + string(owner.UID)
		}
	case inEveryNamespace(resource, object.GetName()):
		if namespace, err := n.namespaces.Get(object.GetNamespace()); err == nil {
			return "namespace " + string(namespace.UID)
		}
	case n.cluster != "" && bySystem(ctx):
		return "cluster " + n.cluster
	}
	return ""
}

// inEveryNamespace reports whether the controllers create an object of this name in every
// namespace.
func inEveryNamespace(resource schema.GroupResource, name string) bool {
	return resource == schema.GroupResource{Resource: "serviceaccounts"} && name == "default" ||
		resource == schema.GroupResource{Resource: "configmaps"} && name == "kube-root-ca.crt"
}

// bySystem reports whether the request comes from the API server itself or from a leader. Every
// other API server, and every other leader in a partition, creates the same object.
func bySystem(ctx context.Context) bool {
	who, ok := request.UserFrom(ctx)
	return ok && (who.GetName() == user.APIServerUser || slices.Contains(who.GetGroups(), pki.GroupLeader))
}

func (n *identities) uid(creator, key string) types.UID {
	hash := sha256.New()
	var past []byte
	if n.past != nil {
		past = n.past(key)
	}
	for _, part := range [][]byte{[]byte(creator), []byte(key), past} {
		var length [8]byte
		binary.BigEndian.PutUint64(length[:], uint64(len(part)))
		hash.Write(length[:])
		hash.Write(part)
	}
	id := hash.Sum(nil)
	id[6], id[8] = id[6]&0x0f|0x80, id[8]&0x3f|0x80 // UUID version 8 (custom), RFC 9562
	return types.UID(fmt.Sprintf("%x-%x-%x-%x-%x", id[:4], id[4:6], id[6:8], id[8:10], id[10:16]))
}
