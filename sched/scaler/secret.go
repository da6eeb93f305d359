// Package scaler adds and removes machines. It carries out the decisions of package autoscale with the
// provider that a Secret names, and publishes its status in a ConfigMap. [Run] owns its goroutines.
package scaler

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/fields"
	coreinformers "k8s.io/client-go/informers/core/v1"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/tools/cache"
	"k8s.io/client-go/tools/record"

	"github.com/mootkube/moot/gossip/wake"
	"github.com/mootkube/moot/sched/kube"
	"github.com/mootkube/moot/sched/nodes"
)

// ProviderSecret names the Secret in kube-system that configures the machine provider. Without it,
// node autoscaling is off.
const ProviderSecret = "node-autoscaler"

// Config configures [Run].
type Config struct {
	Node   string                                       // this node, which is never removed
	Nodes  func() []nodes.Health                        // all members; if it is nil, all count as alive
	Remove func(ctx context.Context, node string) error // removes a dead member from the member list
	Log    *slog.Logger
}

// Run watches [ProviderSecret] until ctx ends, and runs a scaler while it exists.
func Run(ctx context.Context, cfg *Config, client kubernetes.Interface, recorder record.EventRecorder) error {
	var running sync.WaitGroup
	defer running.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	changed := wake.New()
	trigger := changed.Fire
	secrets := coreinformers.NewFilteredSecretInformer(client, metav1.NamespaceSystem, 0, nil, func(o *metav1.ListOptions) {
		o.FieldSelector = fields.OneTermEqualSelector(metav1.ObjectNameField, ProviderSecret).String()
	})
	if _, err := secrets.AddEventHandler(kube.OnChange(trigger)); err != nil {
		return fmt.Errorf("watch the provider of machines: %w", err)
	}
	running.Go(func() { secrets.RunWithContext(ctx) })
	if !cache.WaitForCacheSync(ctx.Done(), secrets.HasSynced) {
		return ctx.Err()
	}

	var now *corev1.Secret // the Secret of the running scaler
	stop := func() {}
	defer func() { stop() }()
	for first := true; ; first = false {
		var secret *corev1.Secret
		if list := kube.List[*corev1.Secret](secrets); len(list) > 0 {
			secret = list[0]
		}
		switch {
		case secret == nil && (now != nil || first):
			stop()
			now, stop = nil, func() {}
			forgetScaling(ctx, cfg, client)
		case secret != nil && (now == nil || !maps.EqualFunc(now.Data, secret.Data, slices.Equal)):
			stop()
			now = secret
			stop = startScaler(ctx, cfg, client, recorder, secret)
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-changed:
		}
	}
}
