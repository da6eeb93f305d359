package usage

import (
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/runtime"
	listers "k8s.io/client-go/listers/core/v1"
	"k8s.io/client-go/tools/cache"
)

// podLister adapts the API server's pod cache to the interface that the metrics server's code
// expects.
type podLister struct{ pods listers.PodLister }

var _ cache.GenericLister = podLister{}

// List lists the pods of all namespaces.
func (l podLister) List(selector labels.Selector) ([]runtime.Object, error) {
	return metadata(l.pods.List(selector))
}

// Get finds none: pods are in namespaces.
func (l podLister) Get(name string) (runtime.Object, error) { return l.ByNamespace("").Get(name) }

// ByNamespace returns a lister for one namespace, or for all if namespace is "".
func (l podLister) ByNamespace(namespace string) cache.GenericNamespaceLister {
	return namespaceLister{l.pods.Pods(namespace)}
}

type namespaceLister struct{ pods listers.PodNamespaceLister }

// List lists the pods of the namespace.
func (l namespaceLister) List(selector labels.Selector) ([]runtime.Object, error) {
	return metadata(l.pods.List(selector))
}

// Get finds a pod.
func (l namespaceLister) Get(name string) (runtime.Object, error) {
	pod, err := l.pods.Get(name)
	if err != nil {
		return nil, err
	}
	return &metav1.PartialObjectMetadata{ObjectMeta: pod.ObjectMeta}, nil
}

func metadata(pods []*corev1.Pod, err error) ([]runtime.Object, error) {
	out := make([]runtime.Object, 0, len(pods))
	for _, pod := range pods {
		out = append(out, &metav1.PartialObjectMetadata{ObjectMeta: pod.ObjectMeta})
	}
	return out, err
}
