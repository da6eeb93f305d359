// Package kube sets up what all of Moot's controllers need from client-go in the same way: clients,
// Event recorders and informers. It is used on the leader and on every node.
package kube

import (
	"context"
	"fmt"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/kubernetes/scheme"
	typedcorev1 "k8s.io/client-go/kubernetes/typed/core/v1"
	"k8s.io/client-go/tools/cache"
	"k8s.io/client-go/tools/clientcmd"
	"k8s.io/client-go/tools/record"
)

// Client returns a client with the identity in a kubeconfig. It uses protobuf, and has the rate
// limit of upstream's kubelet.
func Client(kubeconfig string) (kubernetes.Interface, error) { return ClientAt("", kubeconfig) }

// ClientAt is like [Client], but talks to the server at url if that is not empty.
func ClientAt(url, kubeconfig string) (kubernetes.Interface, error) {
	config, err := clientcmd.BuildConfigFromFlags(url, kubeconfig)
	if err != nil {
		return nil, fmt.Errorf("read kubeconfig %s: %w", kubeconfig, err)
	}
	config.QPS, config.Burst = 50, 100
	config.ContentType, config.AcceptContentTypes = runtime.ContentTypeProtobuf, runtime.ContentTypeProtobuf+","+runtime.ContentTypeJSON
	client, err := kubernetes.NewForConfig(config)
	if err != nil {
		return nil, fmt.Errorf("create client from %s: %w", kubeconfig, err)
	}
	return client, nil
}

// Recorder returns a recorder that writes Events in the background until ctx ends. host is empty on
// the leader.
func Recorder(ctx context.Context, client kubernetes.Interface, component, host string) record.EventRecorder {
	events := record.NewBroadcaster(record.WithContext(ctx))
	events.StartRecordingToSink(&typedcorev1.EventSinkImpl{Interface: client.CoreV1().Events("")})
	return events.NewRecorder(scheme.Scheme, corev1.EventSource{Component: component, Host: host})
}

// OnChange returns a handler that calls changed whenever an object is added, updated or deleted.
func OnChange(changed func()) cache.ResourceEventHandler {
	return cache.ResourceEventHandlerFuncs{
		AddFunc: func(any) { changed() }, UpdateFunc: func(any, any) { changed() }, DeleteFunc: func(any) { changed() },
	}
}

// List returns the objects in an informer's cache. They must not be changed.
func List[T any](informer cache.SharedIndexInformer) []T {
	var out []T
	for _, obj := range informer.GetStore().List() {
		out = append(out, obj.(T))
	}
	return out
}
