// Package once manages this node's pods whose partition policy is "once".
//
// A pod's identity is its namespace and name. Before the kubelet creates a sandbox or a container,
// [Pods.Admit] waits until the primary component has granted the identity and the fence knows the
// pod. [Pods.Run] frees the identity when the pod's processes are gone. [Locks] connects both to
// package primary and package fence.
//
// Each of a pod's exclusive claims is an identity too. It belongs to the node, whose pods share it.
//
// A pinned pod starts like the others. Once the primary component has stored its pin, it leaves the
// fence's state for a file that survives reboots, and needs neither a grant nor the lease.
//
// Pods.Run owns all goroutines.
package once

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	coreinformers "k8s.io/client-go/informers/core/v1"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/tools/cache"
	"k8s.io/client-go/tools/record"

	"github.com/mootkube/moot/gossip/primary"
	"github.com/mootkube/moot/gossip/wake"
	"github.com/mootkube/moot/node/fence"
	"github.com/mootkube/moot/sched/kube"
	"github.com/mootkube/moot/sched/partition"
)

const syncEvery = time.Second

// Component is what [Pods] needs of a [primary.Agent].
type Component interface {
	Status() primary.Status
	Pins(identity string) []primary.Pinned
	Hurry()
}

// Config configures [Pods].
type Config struct {
	Node      string
	Client    kubernetes.Interface
	Locks     *Locks
	Component Component
	Binary    string // the binary that runs as the fence
	Log       *slog.Logger
}

// Pods keeps the locks in sync with the node's pods.
type Pods struct {
	cfg       Config
	informer  cache.SharedIndexInformer
	changed   wake.All             // fires when the informer's pods change
	events    record.EventRecorder // set before the informer has a pod
	reported  map[string]standing  // by UID, as of the last Event; used only by Run
	announced []primary.Pin        // pins that were reported in an Event; used only by Run

	mu      sync.Mutex
	seen    map[string]bool   // UIDs that were checked for processes that were already running
	waiting map[string]string // why, by identity
	failure error             // of the last sync
}

// New returns a Pods. It starts no goroutines.
func New(cfg Config) (*Pods, error) {
	p := &Pods{cfg: cfg, seen: map[string]bool{}, waiting: map[string]string{}}
	p.announced, _ = cfg.Locks.pins()
	p.informer = coreinformers.NewFilteredPodInformer(cfg.Client, "", 0, nil, func(o *metav1.ListOptions) {
		o.FieldSelector = "spec.nodeName=" + cfg.Node
	})
	fire := func(any) { p.changed.Fire() }
	_, err := p.informer.AddEventHandler(cache.ResourceEventHandlerFuncs{AddFunc: fire, DeleteFunc: fire, UpdateFunc: func(_, pod any) { fire(pod) }})
	if err = errors.Join(err, p.informer.SetTransform(strip)); err != nil {
		return nil, fmt.Errorf("watch this node's pods: %w", err)
	}
	return p, nil
}

// strip reduces a pod to its identity, policy, claims and phase.
func strip(obj any) (any, error) {
	pod, ok := obj.(*corev1.Pod)
	if !ok {
		return obj, nil
	}
	return &corev1.Pod{
		ObjectMeta: metav1.ObjectMeta{
			Namespace: pod.Namespace, Name: pod.Name, UID: pod.UID, ResourceVersion: pod.ResourceVersion, DeletionTimestamp: pod.DeletionTimestamp,
			Annotations: map[string]string{
				partition.Annotation:          string(partition.Of(pod)),
				partition.PinnedAnnotation:    pod.Annotations[partition.PinnedAnnotation],
				partition.ExclusiveAnnotation: pod.Annotations[partition.ExclusiveAnnotation],
			},
		},
		Status: corev1.PodStatus{Phase: pod.Status.Phase},
	}, nil
}

func identityOf(pod *corev1.Pod) string { return pod.Namespace + "/" + pod.Name }

func isOnce(pod *corev1.Pod) bool { return partition.Of(pod) == partition.Once }

func hasEnded(pod *corev1.Pod) bool {
	return pod.Status.Phase == corev1.PodSucceeded || pod.Status.Phase == corev1.PodFailed
}

// cached returns nil for a pod that the informer does not have.
func (p *Pods) cached(identity, uid string) *corev1.Pod {
	obj, _, _ := p.informer.GetStore().GetByKey(identity) // this store has no errors
	if pod, ok := obj.(*corev1.Pod); ok && string(pod.UID) == uid {
		return pod
	}
	return nil
}

// Run works until ctx ends. It calls ready when the fence knows all running pods.
func (p *Pods) Run(ctx context.Context, ready func()) error {
	p.events = kube.Recorder(ctx, p.cfg.Client, "moot", p.cfg.Node)
	var group sync.WaitGroup
	defer group.Wait()
	group.Go(func() { p.informer.RunWithContext(ctx) })
	changed, cancel := p.changed.Add()
	defer cancel()
	tick := time.NewTicker(syncEvery)
	defer tick.Stop()
	cache.WaitForCacheSync(ctx.Done(), p.informer.HasSynced)
	for ctx.Err() == nil {
		p.noteFailure(errors.Join(p.adoptAll(), p.sync(ctx), p.syncPins(ctx)))
		ready()
		select {
		case <-ctx.Done():
		case <-changed:
		case <-tick.C:
		}
	}
	return nil
}

func (p *Pods) noteFailure(err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if err != nil && p.failure == nil {
		p.cfg.Log.Error("pods that must not run twice may be without a fence", "err", err)
	}
	p.failure = err
}

// adoptAll finds pods that ran before their policy became "once", or before an upgrade.
func (p *Pods) adoptAll() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	current := map[string]bool{}
	for _, obj := range p.informer.GetStore().List() {
		pod := obj.(*corev1.Pod)
		uid := string(pod.UID)
		if current[uid] = isOnce(pod) && !hasEnded(pod); !current[uid] || p.seen[uid] {
			continue
		}
		if lock := p.lockOf(pod); lock.Cgroup.Populated() {
			if err := p.cfg.Locks.adopt(lock); err != nil {
				return err
			}
		}
		p.seen[uid] = true
	}
	maps.DeleteFunc(p.seen, func(uid string, _ bool) bool { return !current[uid] })
	return nil
}

// sync frees identities, reports what the fence does, and starts the fence again if it has died.
func (p *Pods) sync(ctx context.Context) error {
	var errs []error
	locks, reported, guarded := p.cfg.Locks, p.reported, false
	p.reported = map[string]standing{}
	state := locks.current()
	for _, lock := range state.Pods {
		pod, now := p.cached(lock.Identity, lock.UID), locks.standingOf(state, lock)
		if p.reported[lock.UID] = now; now != reported[lock.UID] {
			p.report(lock.Identity, pod, reported[lock.UID], now)
		}
		over := pod == nil || hasEnded(pod)
		if over && !lock.Cgroup.Populated() || pod != nil && !isOnce(pod) {
			errs = append(errs, locks.release(lock.UID))
			p.cfg.Component.Hurry()
			continue
		}
		if pod != nil && claimLocks(pod) != lock.Claims { // it started before its claims were marked
			errs = append(errs, locks.setClaims(lock.UID, claimLocks(pod)))
		}
		// A deleted pod may still be thawed within its grace period, and then ends gracefully.
		if now == frozen && (over || pod.DeletionTimestamp != nil && pod.DeletionTimestamp.Time.Before(time.Now())) {
			errs = append(errs, locks.revoke(lock.UID))
		}
		guarded = true
	}
	if guarded {
		errs = append(errs, fence.Ensure(ctx, p.cfg.Binary, locks.cfg.FenceDir))
	}
	return errors.Join(errs...)
}

func (p *Pods) whyNoLease() string {
	if s := p.cfg.Component.Status(); !s.Primary {
		return s.Why
	}
	return "the daemon was away or had no contact with a leader"
}

// report logs that the fence has frozen, thawed or killed a pod, and records an Event.
func (p *Pods) report(identity string, pod *corev1.Pod, before, now standing) {
	ended := fmt.Sprintf("because it must not run twice and the run lease of node %s ended: %s", p.cfg.Node, p.whyNoLease())
	var kind, reason, text string
	switch {
	case now == frozen:
		kind, reason, text = corev1.EventTypeWarning, "Frozen", "Frozen "+ended
	case now == killed:
		kind, reason, text = corev1.EventTypeWarning, "Fenced", "Stopped "+ended
	case before == frozen:
		kind, reason, text = corev1.EventTypeNormal, "Thawed", "Continues, because node "+p.cfg.Node+" has a run lease again and the pod was not replaced."
	default:
		return
	}
	p.cfg.Log.Warn("the fence acted on a pod", "pod", identity, "what", text)
	if pod != nil {
		p.events.Event(pod, kind, reason, text)
	}
}
