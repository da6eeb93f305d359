package nodes

import (
	"context"
	"fmt"
	"strings"
	"time"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	policyv1 "k8s.io/api/policy/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/sets"
	"k8s.io/client-go/informers"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/tools/record"

	"github.com/mootkube/moot/gossip/wake"
	"github.com/mootkube/moot/sched/autoscale"
	"github.com/mootkube/moot/sched/kube"
	"github.com/mootkube/moot/sched/partition"
	"github.com/mootkube/moot/sched/rebalance"
)

const (
	// rebalancePeriod is the time between two looks at the nodes, and rebalanceStep that between
	// two steps of a round.
	rebalancePeriod, rebalanceStep = 5 * time.Second, time.Second
	// A round that leaves work is repeated after a delay, which doubles from rebalanceRetryFirst to
	// rebalanceRetryMax.
	rebalanceRetryFirst, rebalanceRetryMax = 5 * time.Second, 30 * time.Minute
	// moveWithin is how long a round waits for the successor of an evicted pod.
	moveWithin = 5 * time.Minute
	// rebalanceTimeout limits each write.
	rebalanceTimeout = 10 * time.Second
)

// rebalancer carries out the steps of [rebalance.Plan]. It works in rounds. Only a round has caches
// of complete objects; between rounds it reads the node controller's view.
type rebalancer struct {
	cfg    *Config
	client kubernetes.Interface
	view   *view
	events record.EventRecorder

	steadiness rebalance.Steadiness
	last       *rebalance.Move // nil once it has ended
	lastAt     time.Time
}

// runRebalancer starts a round whenever a node becomes steady or a pod becomes due, until ctx ends.
func runRebalancer(ctx context.Context, cfg *Config, client kubernetes.Interface, v *view, events record.EventRecorder) {
	if cfg.RebalanceAfter <= 0 || !v.awaitSync(ctx) {
		return
	}
	r := &rebalancer{cfg: cfg, client: client, view: v, events: events}
	var (
		steadyBefore sets.Set[string]
		dueBefore    sets.Set[types.UID]
		retry        time.Time // zero if the last round left no work
		delay        time.Duration
	)
	for wake.Sleep(ctx, min(rebalancePeriod, max(cfg.RebalanceAfter, rebalanceStep))) {
		steady, due, candidates := r.survey()
		if !steadyBefore.IsSuperset(steady) {
			r.last = nil // a move that never ended must not block the recovery from a later outage
		}
		if !steadyBefore.IsSuperset(steady) || !dueBefore.IsSuperset(due) {
			retry, delay = time.Now(), rebalanceRetryFirst
		}
		steadyBefore, dueBefore = steady, due
		if !candidates {
			retry = time.Time{}
		}
		if len(steady) < 2 || retry.IsZero() || time.Now().Before(retry) || !r.primary() {
			continue
		}
		later, err := r.round(ctx)
		if err != nil && ctx.Err() == nil {
			cfg.Log.Warn("cannot spread replicas over the nodes that are back; retrying", "err", err)
		}
		if retry = (time.Time{}); later || err != nil {
			retry, delay = time.Now().Add(delay), min(2*delay, rebalanceRetryMax)
		}
	}
}

func (r *rebalancer) primary() bool { return r.cfg.Component == nil || r.cfg.Component.Side().Primary }

// observe looks at the members and their Nodes.
func (r *rebalancer) observe() rebalance.Members {
	var members []rebalance.Member
	for _, m := range r.cfg.Nodes() {
		if m.State == Left {
			continue
		}
		node, err := r.view.nodes.Get(m.Name) // an error means that there is no such Node
		healthy := err == nil && m.State == Alive && !m.KubeletDown &&
			nodeReady(node).Status == corev1.ConditionTrue && !node.Spec.Unschedulable && !hasAwayTaint(node)
		members = append(members, rebalance.Member{Name: m.Name, Healthy: healthy, Since: m.Since, StartTime: m.StartTime})
	}
	now := time.Now()
	r.steadiness = r.steadiness.Observe(now, members)
	return r.steadiness.Members(now, r.cfg.RebalanceAfter)
}

// survey returns the steady nodes, the pods that are due, and whether there are any candidates.
func (r *rebalancer) survey() (steady sets.Set[string], due sets.Set[types.UID], candidates bool) {
	steady, due = sets.New[string](), sets.New[types.UID]()
	members := r.observe()
	for name, ok := range members {
		if ok {
			steady.Insert(name)
		}
	}
	for _, obj := range r.view.pods.List() {
		pod := obj.(*corev1.Pod)
		candidates = candidates || rebalance.Candidate(pod)
		if members.Due(pod) {
			due.Insert(pod.UID)
		}
	}
	return steady, due, candidates
}

// round moves pods until none can be moved now. It reports whether work is left.
func (r *rebalancer) round(ctx context.Context) (later bool, err error) {
	ctx, cancel := context.WithCancel(ctx)
	read := informers.NewSharedInformerFactory(r.client, 0)
	defer read.Shutdown()
	defer cancel()
	scheduler, err := autoscale.NewSimulator(ctx, r.client, read)
	if err != nil {
		return false, err
	}
	nodes, pods := read.Core().V1().Nodes().Informer(), read.Core().V1().Pods().Informer()
	replicaSets, volumes := read.Apps().V1().ReplicaSets().Informer(), read.Core().V1().PersistentVolumes().Informer()
	read.StartWithContext(ctx)
	read.WaitForCacheSync(ctx.Done())
	refused := map[types.UID]bool{}
	for wake.Sleep(ctx, rebalanceStep) && r.primary() {
		step, err := rebalance.Plan(ctx, scheduler, &rebalance.Cluster{
			Members: r.observe(), Last: r.last, Refused: refused,
			Nodes: kube.List[*corev1.Node](nodes), Pods: kube.List[*corev1.Pod](pods),
			ReplicaSets: kube.List[*appsv1.ReplicaSet](replicaSets), Volumes: kube.List[*corev1.PersistentVolume](volumes),
		})
		switch {
		case err != nil:
			return false, err
		case step.Busy && time.Since(r.lastAt) > moveWithin:
			return false, fmt.Errorf("the workload of pod %s/%s has not been fully available since the pod was moved", r.last.Pod.Namespace, r.last.Pod.Name)
		case step.Busy:
		case step.Move != nil:
			refused[step.Move.Set] = !r.evict(ctx, step.Move)
		default:
			if err := r.settle(ctx, step.Stay); err != nil {
				return false, err
			}
			r.last = nil
			return step.Later, nil
		}
	}
	return true, nil
}

// evict makes a move, and reports whether it did.
func (r *rebalancer) evict(ctx context.Context, move *rebalance.Move) bool {
	ctx, cancel := context.WithTimeout(ctx, rebalanceTimeout)
	defer cancel()
	if r.cfg.Component != nil && r.cfg.Component.Confirm(ctx) != nil {
		return false
	}
	pod := move.Pod
	err := r.client.PolicyV1().Evictions(pod.Namespace).Evict(ctx, &policyv1.Eviction{
		ObjectMeta:    metav1.ObjectMeta{Namespace: pod.Namespace, Name: pod.Name},
		DeleteOptions: &metav1.DeleteOptions{Preconditions: metav1.NewUIDPreconditions(string(pod.UID))},
	})
	if err != nil {
		r.cfg.Log.Info("a pod cannot be moved yet", "pod", pod.Namespace+"/"+pod.Name, "err", err)
		return false
	}
	r.last, r.lastAt = move, time.Now()
	to := strings.Join(move.To[:min(len(move.To), 3)], " or ")
	r.cfg.Log.Info("moving a pod that replaced one on a lost node", "pod", pod.Namespace+"/"+pod.Name, "from", pod.Spec.NodeName, "to", to)
	r.events.Eventf(pod, corev1.EventTypeNormal, "Rebalanced", "Evicted because %s is now a better place than %s. The pod had replaced one on %s",
		to, pod.Spec.NodeName, pod.Annotations[partition.MovedFrom])
	return true
}

// settle makes ordinary replicas of pods that stay where they are.
func (r *rebalancer) settle(ctx context.Context, pods []*corev1.Pod) error {
	for _, pod := range pods {
		patch := fmt.Appendf(nil, `{"metadata":{"annotations":{%q:null}}}`, partition.MovedFrom)
		ctx, cancel := context.WithTimeout(ctx, rebalanceTimeout)
		_, err := r.client.CoreV1().Pods(pod.Namespace).Patch(ctx, pod.Name, types.MergePatchType, patch, metav1.PatchOptions{})
		cancel()
		if err != nil && !apierrors.IsNotFound(err) {
			return fmt.Errorf("remove annotation %s from pod %s/%s: %w", partition.MovedFrom, pod.Namespace, pod.Name, err)
		}
	}
	return nil
}
