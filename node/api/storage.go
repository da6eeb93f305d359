package api

import (
	apiextensionsv1 "k8s.io/apiextensions-apiserver/pkg/apis/apiextensions/v1"
	apiextensionsv1beta1 "k8s.io/apiextensions-apiserver/pkg/apis/apiextensions/v1beta1"
	apiextensionsserver "k8s.io/apiextensions-apiserver/pkg/apiserver"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apiserver/pkg/registry/generic"
	genericapiserver "k8s.io/apiserver/pkg/server"
	"k8s.io/kubernetes/cmd/kube-apiserver/app"
)

// storageOptions provides the storage options of each resource to a server of the chain, after
// applying its functions to them in order.
type storageOptions struct {
	generic.RESTOptionsGetter
	changes []func(*generic.RESTOptions)
}

// GetRESTOptions returns the upstream options with the changes applied.
func (s storageOptions) GetRESTOptions(resource schema.GroupResource, example runtime.Object) (generic.RESTOptions, error) {
	options, err := s.RESTOptionsGetter.GetRESTOptions(resource, example)
	if err != nil {
		return options, err
	}
	for _, change := range s.changes {
		change(&options)
	}
	return options, nil
}

// changeStorage changes what the servers of config store and how. The storage of custom resources
// is left as upstream has it.
func changeStorage(config *app.Config, n *identities) {
	change := func(server *genericapiserver.Config, changes ...func(*generic.RESTOptions)) {
		server.RESTOptionsGetter = storageOptions{server.RESTOptionsGetter, changes}
	}
	change(config.KubeAPIs.ControlPlane.Generic, improveUncached, n.decorate, packLarge)
	change(&config.ApiExtensions.GenericConfig.Config, storeKindsAsV1, packLarge)
	change(&config.Aggregator.GenericConfig.Config, n.decorate, packLarge)
}

// storeKindsAsV1 stores CustomResourceDefinitions as v1. Upstream still stores them as v1beta1,
// which is no longer served, but other components read schemas from the stored objects.
func storeKindsAsV1(options *generic.RESTOptions) {
	v1, v1beta1 := apiextensionsv1.SchemeGroupVersion, apiextensionsv1beta1.SchemeGroupVersion
	options.StorageConfig.Codec = apiextensionsserver.Codecs.LegacyCodec(v1, v1beta1)
	options.StorageConfig.EncodeVersioner = runtime.NewMultiGroupVersioner(v1, schema.GroupKind{Group: v1.Group})
}
