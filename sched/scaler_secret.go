package sched

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/fields"
	coreinformers "k8s.io/client-go/informers/core/v1"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/kubernetes/scheme"
	typedcorev1 "k8s.io/client-go/kubernetes/typed/core/v1"
	"k8s.io/client-go/tools/cache"
	"k8s.io/client-go/tools/record"
)

// ProviderSecret names the Secret in kube-system that configures the machine provider. Without it,
// node autoscaling is off.
const ProviderSecret = "node-autoscaler"

// runAutoscaler watches [ProviderSecret] until ctx ends, and runs a scaler while it exists.
func (t *term) runAutoscaler(ctx context.Context, client kubernetes.Interface) error {
	var running sync.WaitGroup
	defer running.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	changed := make(chan struct{}, 1)
	trigger := func() {
		select {
		case changed <- struct{}{}:
		default: // a signal is already pending
		}
	}
	secrets := coreinformers.NewFilteredSecretInformer(client, metav1.NamespaceSystem, 0, nil, func(o *metav1.ListOptions) {
		o.FieldSelector = fields.OneTermEqualSelector(metav1.ObjectNameField, ProviderSecret).String()
	})
	if _, err := secrets.AddEventHandler(cache.ResourceEventHandlerFuncs{
		AddFunc: func(any) { trigger() }, UpdateFunc: func(any, any) { trigger() }, DeleteFunc: func(any) { trigger() },
	}); err != nil {
		return fmt.Errorf("watch the provider of machines: %w", err)
	}
	running.Go(func() { secrets.RunWithContext(ctx) })
	if !cache.WaitForCacheSync(ctx.Done(), secrets.HasSynced) {
		return ctx.Err()
	}
	events := record.NewBroadcaster(record.WithContext(ctx))
	defer events.Shutdown()
	events.StartRecordingToSink(&typedcorev1.EventSinkImpl{Interface: client.CoreV1().Events("")})
	recorder := events.NewRecorder(scheme.Scheme, corev1.EventSource{Component: "moot"})

	var now *corev1.Secret // the Secret of the running scaler
	stop := func() {}
	defer func() { stop() }()
	for first := true; ; first = false {
		var secret *corev1.Secret
		if list := listOf[*corev1.Secret](secrets); len(list) > 0 {
			secret = list[0]
		}
		switch {
		case secret == nil && (now != nil || first):
			stop()
			now, stop = nil, func() {}
			forgetScaling(ctx, t.cfg, client)
		case secret != nil && (now == nil || !maps.EqualFunc(now.Data, secret.Data, slices.Equal)):
			stop()
			now = secret
			stop = startScaler(ctx, t.cfg, client, recorder, secret)
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-changed:
		}
	}
}
