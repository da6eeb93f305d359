package announce

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/apimachinery/pkg/types"
	coreinformers "k8s.io/client-go/informers/core/v1"
	discoveryinformers "k8s.io/client-go/informers/discovery/v1"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/tools/cache"

	"github.com/mootkube/moot/gossip/wake"
	"github.com/mootkube/moot/sched/kube"
	"github.com/mootkube/moot/sched/loadbalancer"
)

const (
	deviceCheck = 5 * time.Second // interval at which the node's interfaces are checked
	retry       = 5 * time.Second // delay after a failed write of the Node
)

// Config configures an [Announcer].
type Config struct {
	NodeName string
	Pool     loadbalancer.Pool // empty: nothing is announced here
	// Members lists the nodes as this one sees them, itself included. It must be quick.
	Members func() []Member
	// Devices lists the interfaces through which other machines reach this node.
	Devices    func() ([]string, error)
	Kubeconfig string // of a client that reads Nodes, Services and EndpointSlices, and writes this Node
	Log        *slog.Logger
}

// Announcer announces addresses of the pool.
type Announcer struct {
	cfg    Config
	client kubernetes.Interface
	// Each wakes one goroutine.
	change, republish wake.Signal
}

// New returns an announcer. It starts nothing.
func New(cfg Config) (*Announcer, error) {
	client, err := kube.Client(cfg.Kubeconfig)
	if err != nil {
		return nil, err
	}
	return newAnnouncer(cfg, client), nil
}

func newAnnouncer(cfg Config, client kubernetes.Interface) *Announcer {
	return &Announcer{cfg: cfg, client: client, change: wake.New(), republish: wake.New()}
}

// Run announces addresses until ctx ends, and then returns nil. members signals that the members
// may have changed. Without a pool it only removes the Node's annotations.
func (a *Announcer) Run(ctx context.Context, members <-chan struct{}) error {
	var running sync.WaitGroup
	defer running.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	nodes := coreinformers.NewFilteredNodeInformer(a.client, 0, nil, func(o *metav1.ListOptions) {
		if a.cfg.Pool.Empty() {
			o.FieldSelector = fields.OneTermEqualSelector("metadata.name", a.cfg.NodeName).String()
		}
	})
	informers := map[cache.SharedIndexInformer]cache.TransformFunc{nodes: trimNode}
	services := coreinformers.NewFilteredServiceInformer(a.client, "", 0, nil, func(o *metav1.ListOptions) {
		o.FieldSelector = loadbalancer.Selector().String()
	})
	endpoints := discoveryinformers.NewEndpointSliceInformer(a.client, "", 0, loadbalancer.EndpointIndexers())
	if !a.cfg.Pool.Empty() {
		informers[services], informers[endpoints] = loadbalancer.Trim, loadbalancer.TrimEndpoints
	}
	for informer, trim := range informers {
		_, err := informer.AddEventHandler(kube.OnChange(a.poke))
		if err = errors.Join(err, informer.SetTransform(trim)); err != nil {
			return fmt.Errorf("watch objects for address announcements: %w", err)
		}
		running.Go(func() { informer.RunWithContext(ctx) })
	}
	for informer := range informers {
		cache.WaitForCacheSync(ctx.Done(), informer.HasSynced)
	}
	if ctx.Err() != nil {
		return nil
	}
	running.Go(func() { a.syncNode(ctx, nodes.GetStore()) })
	if a.cfg.Pool.Empty() {
		<-ctx.Done()
		return nil
	}
	a.loop(ctx, members, func() cluster {
		return cluster{
			members: a.cfg.Members(), nodes: kube.List[*corev1.Node](nodes), services: kube.List[*corev1.Service](services),
			hasEndpoint: func(s *corev1.Service, node string) bool {
				return loadbalancer.HasEndpoint(endpoints.GetIndexer(), s, node)
			},
		}
	})
	return nil
}

// loop keeps the answers and announcements in sync with the cluster.
func (a *Announcer) loop(ctx context.Context, members <-chan struct{}, look func() cluster) {
	links := newLinks(a.cfg.Log, a.cfg.Pool)
	defer links.close()
	plan := schedule{}
	devices := time.NewTicker(deviceCheck)
	defer devices.Stop()
	due := time.NewTimer(0)
	defer due.Stop()
	a.syncDevices(links)
	for {
		now := time.Now()
		added, removed := plan.follow(a.cfg.NodeName, choose(look(), a.cfg.Pool), now)
		if len(added)+len(removed) > 0 {
			links.answer(slices.Collect(maps.Keys(plan)))
			a.cfg.Log.Info("the LoadBalancer addresses that this node announces changed", "new", added, "gone", removed)
		}
		addresses, next := plan.due(now)
		links.announce(addresses)
		due.Stop()
		if !next.IsZero() {
			due.Reset(time.Until(next))
		}
		select {
		case <-ctx.Done():
			return
		case <-a.change:
		case <-members:
			a.poke() // this node's own start time may have changed
		case <-due.C:
		case address := <-links.heard:
			plan.contest(address, time.Now())
		case <-devices.C:
			if a.syncDevices(links) {
				links.announce(slices.Collect(maps.Keys(plan)))
			}
		}
	}
}

// syncDevices updates the interfaces and reports whether there are new ones.
func (a *Announcer) syncDevices(links *links) bool {
	names, err := a.cfg.Devices()
	if err != nil {
		a.cfg.Log.Warn("cannot list the node's interfaces, retrying", "err", err)
		return false
	}
	return links.follow(names)
}

// syncNode maintains the Node's annotations until ctx ends. It has a separate goroutine because the
// main loop must not wait for the API.
func (a *Announcer) syncNode(ctx context.Context, nodes cache.Store) {
	for ctx.Err() == nil {
		var again <-chan time.Time
		// If the Node is missing, the informer fires when the kubelet registers it.
		if obj, there, err := nodes.GetByKey(a.cfg.NodeName); err == nil && there && !a.publish(ctx, obj.(*corev1.Node)) {
			again = time.After(retry)
		}
		select {
		case <-ctx.Done():
		case <-a.republish:
		case <-again:
		}
	}
}

// publish writes the annotations that differ, and reports whether that succeeded.
func (a *Announcer) publish(ctx context.Context, node *corev1.Node) bool {
	want := map[string]string{}
	if !a.cfg.Pool.Empty() {
		want[loadbalancer.PoolAnnotation] = a.cfg.Pool.String()
		for _, m := range a.cfg.Members() {
			if m.Name == a.cfg.NodeName {
				want[ReadyAnnotation] = m.StartTime
			}
		}
	}
	differ := map[string]any{}
	for _, key := range []string{loadbalancer.PoolAnnotation, ReadyAnnotation} {
		value, wanted := want[key]
		now, has := node.Annotations[key]
		switch {
		case wanted && (!has || now != value):
			differ[key] = value
		case has && !wanted:
			differ[key] = nil
		}
	}
	if len(differ) == 0 {
		return true
	}
	patch, err := json.Marshal(map[string]any{"metadata": map[string]any{"uid": node.UID, "annotations": differ}})
	if err == nil {
		ctx, cancel := context.WithTimeout(ctx, retry)
		defer cancel()
		_, err = a.client.CoreV1().Nodes().Patch(ctx, node.Name, types.MergePatchType, patch, metav1.PatchOptions{})
	}
	if err != nil && ctx.Err() == nil {
		a.cfg.Log.Warn("cannot publish this node's address pool, retrying", "pool", a.cfg.Pool.String(), "err", err)
	}
	return err == nil
}

// poke wakes both goroutines.
func (a *Announcer) poke() {
	a.change.Fire()
	a.republish.Fire()
}

// trimNode keeps only the Node fields that this package reads.
func trimNode(obj any) (any, error) {
	n, ok := obj.(*corev1.Node)
	if !ok {
		return obj, nil
	}
	out := &corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: n.Name, UID: n.UID, ResourceVersion: n.ResourceVersion, Annotations: map[string]string{}}}
	out.Status.Addresses = n.Status.Addresses
	for _, key := range []string{loadbalancer.PoolAnnotation, ReadyAnnotation} {
		if value, has := n.Annotations[key]; has {
			out.Annotations[key] = value
		}
	}
	if value, has := n.Labels[corev1.LabelNodeExcludeBalancers]; has {
		out.Labels = map[string]string{corev1.LabelNodeExcludeBalancers: value}
	}
	return out, nil
}
