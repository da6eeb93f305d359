package loadbalancer

import (
	"slices"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/tools/cache"
)

// byService is the index of EndpointSlices by their Service.
const byService = "service"

// EndpointIndexers returns the indexers that [HasEndpoint] needs.
func EndpointIndexers() cache.Indexers {
	return cache.Indexers{byService: func(obj any) ([]string, error) {
		slice, ok := obj.(*discoveryv1.EndpointSlice)
		if !ok {
			return nil, nil
		}
		return []string{slice.Namespace + "/" + slice.Labels[discoveryv1.LabelServiceName]}, nil
	}}
}

// HasEndpoint reports whether a ready endpoint of the Service is on the node.
func HasEndpoint(endpoints cache.Indexer, s *corev1.Service, node string) bool {
	found, err := endpoints.ByIndex(byService, s.Namespace+"/"+s.Name)
	if err != nil {
		return false // cannot happen: the index exists
	}
	return slices.ContainsFunc(found, func(obj any) bool {
		return slices.ContainsFunc(obj.(*discoveryv1.EndpointSlice).Endpoints, func(e discoveryv1.Endpoint) bool {
			return e.NodeName != nil && *e.NodeName == node && (e.Conditions.Ready == nil || *e.Conditions.Ready)
		})
	})
}

// TrimEndpoints is an informer transform. It keeps only the node and conditions of each endpoint.
func TrimEndpoints(obj any) (any, error) {
	slice, ok := obj.(*discoveryv1.EndpointSlice)
	if !ok {
		return obj, nil
	}
	out := &discoveryv1.EndpointSlice{ObjectMeta: metav1.ObjectMeta{
		Namespace: slice.Namespace, Name: slice.Name, UID: slice.UID, ResourceVersion: slice.ResourceVersion,
		Labels: map[string]string{discoveryv1.LabelServiceName: slice.Labels[discoveryv1.LabelServiceName]},
	}}
	for _, e := range slice.Endpoints {
		out.Endpoints = append(out.Endpoints, discoveryv1.Endpoint{NodeName: e.NodeName, Conditions: e.Conditions})
	}
	return out, nil
}
