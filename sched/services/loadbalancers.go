package services

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/time/rate"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	coreinformers "k8s.io/client-go/informers/core/v1"
	discoveryinformers "k8s.io/client-go/informers/discovery/v1"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/tools/cache"
	"k8s.io/client-go/tools/record"

	"github.com/mootkube/moot/gossip/wake"
	"github.com/mootkube/moot/sched/kube"
	"github.com/mootkube/moot/sched/loadbalancer"
)

const (
	balancerDelay   = 100 * time.Millisecond // changes within this time are handled as one
	balancerRetry   = 5 * time.Second        // after a write that failed
	balancerResync  = 30 * time.Second       // the longest time between two passes
	balancerTimeout = 10 * time.Second       // for each write
	// pendingFor is how long a Service is pending before an Event says why: the nodes
	// need a moment to reserve its ports.
	pendingFor = 5 * time.Second
	// statusBurst and statusPeriod limit how often a Service without addresses gets new ones, in
	// case another controller keeps removing them.
	statusBurst, statusPeriod = 5, time.Minute

	// Reasons of the Events on a Service that has no address, or whose address has changed.
	reasonPending, reasonMoved = "LoadBalancerPending", "LoadBalancerAddressChanged"
)

// balancers writes the addresses of LoadBalancer Services.
type balancers struct {
	log    *slog.Logger
	client kubernetes.Interface
	events record.EventRecorder
	known  map[types.UID]*balancerState
}

// balancerState is the state kept per Service. The next leader does not need it.
type balancerState struct {
	limiter      *rate.Limiter // limits assignments while it has no address
	reason       string        // why it is pending
	pendingSince time.Time
	warned       bool // an Event was recorded for this reason
}

// RunLoadBalancers assigns addresses to LoadBalancer Services until ctx ends.
func (c Controllers) RunLoadBalancers(ctx context.Context, client kubernetes.Interface) error {
	changed := wake.New()
	trigger := changed.Fire
	services := coreinformers.NewFilteredServiceInformer(client, "", 0, nil, func(o *metav1.ListOptions) {
		o.FieldSelector = loadbalancer.Selector().String()
	})
	nodes := coreinformers.NewNodeInformer(client, 0, nil)
	endpoints := discoveryinformers.NewEndpointSliceInformer(client, "", 0, loadbalancer.EndpointIndexers())
	var running sync.WaitGroup
	defer running.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	for informer, transform := range map[cache.SharedIndexInformer]cache.TransformFunc{
		services: loadbalancer.Trim, nodes: stripBalancerNode, endpoints: loadbalancer.TrimEndpoints,
	} {
		_, err := informer.AddEventHandler(kube.OnChange(trigger))
		if err = errors.Join(err, informer.SetTransform(transform)); err != nil {
			return fmt.Errorf("watch load balancers: %w", err)
		}
		running.Go(func() { informer.RunWithContext(ctx) })
	}
	if !cache.WaitForCacheSync(ctx.Done(), services.HasSynced, nodes.HasSynced, endpoints.HasSynced) {
		return ctx.Err()
	}
	b := &balancers{
		log: c.Log, client: client, known: map[types.UID]*balancerState{},
		events: c.Events,
	}
	for {
		again := time.NewTimer(b.reconcile(ctx, time.Now(), loadbalancer.Assign(loadbalancer.Cluster{
			Services: kube.List[*corev1.Service](services), Nodes: kube.List[*corev1.Node](nodes), NodePorts: c.NodePorts,
			HasEndpoint: func(s *corev1.Service, node string) bool {
				return loadbalancer.HasEndpoint(endpoints.GetIndexer(), s, node)
			},
		})))
		select {
		case <-ctx.Done():
			again.Stop()
			return ctx.Err()
		case <-time.After(balancerDelay):
		}
		select {
		case <-ctx.Done():
			again.Stop()
			return ctx.Err()
		case <-changed:
		case <-again.C:
		}
		again.Stop()
	}
}

// reconcile writes the statuses that differ, and returns the delay until the next pass.
func (b *balancers) reconcile(ctx context.Context, now time.Time, assigned []loadbalancer.Assignment) time.Duration {
	next, before := balancerResync, b.known
	b.known = map[types.UID]*balancerState{}
	for _, a := range assigned {
		state := before[a.Service.UID]
		if state == nil {
			state = &balancerState{limiter: rate.NewLimiter(rate.Every(statusPeriod), statusBurst)}
		}
		b.known[a.Service.UID] = state
		next = min(next, b.warnPending(now, a, state))
		if a.Done() {
			continue
		}
		if len(a.Service.Status.LoadBalancer.Ingress) == 0 && !state.limiter.AllowN(now, 1) {
			next = min(next, balancerRetry)
			continue
		}
		written, err := b.write(ctx, a)
		if err != nil && ctx.Err() == nil {
			next = min(next, balancerRetry)
			b.log.Warn("cannot write the addresses of a LoadBalancer Service", "service", a.Service.Namespace+"/"+a.Service.Name, "err", err)
		}
		if written && a.Moved != "" {
			b.events.Eventf(a.Service, corev1.EventTypeWarning, reasonMoved, "%s This Service, which had it too, has %s now.", a.Moved, strings.Join(a.Addresses, ", "))
		}
	}
	return next
}

// write stores the assignment in the Service's status and reports whether it did. It skips a
// Service that has changed meanwhile; that change triggers another pass.
func (b *balancers) write(ctx context.Context, a loadbalancer.Assignment) (bool, error) {
	s := a.Service
	patch, err := json.Marshal(map[string]any{
		"metadata": map[string]string{"uid": string(s.UID), "resourceVersion": s.ResourceVersion},
		"status":   map[string]any{"loadBalancer": map[string]any{"ingress": a.Ingress()}},
	})
	if err != nil {
		return false, fmt.Errorf("encode addresses: %w", err)
	}
	ctx, cancel := context.WithTimeout(ctx, balancerTimeout)
	defer cancel()
	_, err = b.client.CoreV1().Services(s.Namespace).Patch(ctx, s.Name, types.MergePatchType, patch, metav1.PatchOptions{FieldManager: loadbalancer.Manager}, "status")
	if apierrors.IsConflict(err) || apierrors.IsNotFound(err) {
		return false, nil
	}
	return err == nil, err
}

// warnPending records one Event that says why a Service has no address. It returns the delay until
// that Event is due.
func (b *balancers) warnPending(now time.Time, a loadbalancer.Assignment, state *balancerState) time.Duration {
	if a.Reason != state.reason {
		state.reason, state.pendingSince, state.warned = a.Reason, now, false
	}
	if a.Reason == "" || state.warned {
		return balancerResync
	}
	if wait := state.pendingSince.Add(pendingFor).Sub(now); wait > 0 {
		return wait
	}
	b.events.Event(a.Service, corev1.EventTypeWarning, reasonPending, a.Reason)
	state.warned = true
	return balancerResync
}

// stripBalancerNode keeps only the fields of a Node that [loadbalancer.Assign] reads.
func stripBalancerNode(obj any) (any, error) {
	node, ok := obj.(*corev1.Node)
	if !ok {
		return obj, nil
	}
	out := &corev1.Node{ObjectMeta: node.ObjectMeta}
	out.ManagedFields, out.Spec.Taints, out.Status.Addresses = nil, node.Spec.Taints, node.Status.Addresses
	out.Status.Conditions = slices.DeleteFunc(slices.Clone(node.Status.Conditions), func(c corev1.NodeCondition) bool { return c.Type != corev1.NodeReady })
	return out, nil
}
