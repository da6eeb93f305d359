package sched

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/kubernetes"
	typedcorev1 "k8s.io/client-go/kubernetes/typed/core/v1"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/cache"
	"k8s.io/client-go/tools/clientcmd"
	"k8s.io/controller-manager/pkg/clientbuilder"
	"k8s.io/kubernetes/pkg/controller"

	"github.com/mootkube/moot/sched/partition"
)

const (
	// withdrawWithin is how long all nodes take to notice that a pod is not ready.
	withdrawWithin = time.Second
	// mergeWithin limits the wait for members that flap, or never follow this leader directly.
	mergeWithin = time.Minute
	// deleteAttempts lasts about as long as upstream waits for a deletion before it asks again.
	deleteAttempts = 9
)

var errReturning = errors.New("its node is back, and the pod may be ready again in a moment")

// replicaClients returns a function that creates the client of a controller for replicas. As
// upstream, each acts as the service account of its name. Delayed deletions run in background.
func (t *term) replicaClients(leader kubernetes.Interface, taken takenOver, pods cache.SharedIndexInformer, background *sync.WaitGroup) (func(name string) (kubernetes.Interface, error), error) {
	if err := pods.AddIndexers(cache.Indexers{byOwner: func(obj any) ([]string, error) { return ownerOf(obj), nil }}); err != nil {
		return nil, fmt.Errorf("index pods by owner: %w", err)
	}
	path, err := t.termKubeconfig(t.cfg.Controllers, "replicas")
	if err != nil {
		return nil, err
	}
	config, err := clientcmd.BuildConfigFromFlags("", path)
	if err != nil {
		return nil, fmt.Errorf("load kubeconfig of the controllers: %w", err)
	}
	config.DisableCompression, config.ContentType = true, taken.connection.ContentType
	config.QPS, config.Burst = taken.connection.QPS, int(taken.connection.Burst)
	root, err := kubernetes.NewForConfig(config)
	if err != nil {
		return nil, fmt.Errorf("create client of the controllers: %w", err)
	}
	builder := clientbuilder.NewDynamicClientBuilder(rest.AnonymousClientConfig(config), root.CoreV1(), metav1.NamespaceSystem)
	rules := replicaRules{leader: leader, pods: pods.GetIndexer(), members: t.cfg.Nodes, settle: t.cfg.ReturnSettle, background: background, log: t.cfg.Log}
	return func(name string) (kubernetes.Interface, error) {
		client, err := builder.Client(name)
		if err != nil {
			return nil, fmt.Errorf("create client of %s: %w", name, err)
		}
		return replicaClient{client, rules}, nil
	}, nil
}

// replicaRules applies the rules of substitutes to the writes of a controller for replicas.
type replicaRules struct {
	leader     kubernetes.Interface
	pods       cache.Indexer
	members    func() []NodeHealth
	settle     time.Duration
	background *sync.WaitGroup
	log        *slog.Logger
}

// siblings returns the live pods of the same owner.
func (r replicaRules) siblings(pod *corev1.Pod) []*corev1.Pod {
	owner := partition.Owner(pod)
	if owner == nil {
		return nil
	}
	return slices.DeleteFunc(podsOf(r.pods, byOwner, string(owner.UID)), func(p *corev1.Pod) bool {
		return p.DeletionTimestamp != nil || hasEnded(p) && !isSubstituted(p)
	})
}

// markSubstitute annotates a new pod if its owner has an original without a substitute.
func (r replicaRules) markSubstitute(pod *corev1.Pod) {
	uncovered, total := map[string]int{}, 0 // by node
	for _, sibling := range r.siblings(pod) {
		if isSubstituted(sibling) {
			uncovered[sibling.Spec.NodeName]++
			total++
		} else if isSubstitute(sibling) {
			uncovered[sibling.Annotations[partition.SubstituteFor]]--
			total--
		}
	}
	if total > 0 {
		node := slices.MaxFunc(slices.Sorted(maps.Keys(uncovered)), func(a, b string) int { return uncovered[a] - uncovered[b] })
		metav1.SetMetaDataAnnotation(&pod.ObjectMeta, partition.SubstituteFor, node)
	}
}

// checkDelete refuses to delete a pod instead of a substitute only because the other side of a
// partition has marked it as not ready. The leader is about to undo that.
func (r replicaRules) checkDelete(pod *corev1.Pod) error {
	if !isMarkedUnready(pod) || isSubstitute(pod) {
		return nil
	}
	isBack := func(m NodeHealth) bool {
		return m.Name == pod.Spec.NodeName && m.State == NodeAlive && restorePod(pod, m.StartTime) != nil
	}
	if slices.ContainsFunc(r.members(), isBack) && slices.ContainsFunc(r.siblings(pod), isSubstitute) {
		return errReturning
	}
	return nil
}

// endSubstitute calls remove once no client is sent to a ready substitute any more. Many programs
// stop listening at SIGTERM, so the pod leaves its Services first. And a node that has just returned
// learns of changes some seconds late, so the pod keeps serving for a while.
func (r replicaRules) endSubstitute(ctx context.Context, pod *corev1.Pod, remove func() error) {
	wait := func(d time.Duration) bool {
		select {
		case <-ctx.Done():
			return false
		case <-time.After(d):
			return true
		}
	}
	wasSpare, asked := r.isSpare(pod), time.Now()
	for until := asked; ; {
		until = later(until, r.caughtUpAt(time.Now()))
		hasOriginal := slices.ContainsFunc(r.siblings(pod), func(p *corev1.Pod) bool { return !isSubstitute(p) })
		isNeeded := wasSpare && hasOriginal && !r.isSpare(pod) // its node is lost again
		if !isNeeded && (!time.Now().Before(until) || time.Since(asked) > mergeWithin) {
			break
		}
		if !wait(withdrawWithin/2) || time.Since(asked) > controller.ExpectationsTimeout {
			return // the controller decides anew at the owner's next change
		}
	}
	unready := patch{Metadata: patchMeta{UID: pod.UID}, Status: &patchStat{Conditions: []patchCondition{{
		Type: string(corev1.PodReady), Status: string(corev1.ConditionFalse), Reason: new("SubstituteEnds"), LastTransitionTime: new(metav1.Now()),
	}}}}.encode()
	failed := func(what string, err error) bool {
		if err == nil || apierrors.IsNotFound(err) || ctx.Err() != nil {
			return false
		}
		r.log.Warn("cannot "+what, "object", pod.Namespace+"/"+pod.Name, "err", err)
		return true
	}
	_, err := r.leader.CoreV1().Pods(pod.Namespace).Patch(ctx, pod.Name, types.StrategicMergePatchType, unready, metav1.PatchOptions{}, "status")
	failed("take substitute out of its Services", err) // it then ends like any other pod
	for attempt := 0; attempt < deleteAttempts && wait(withdrawWithin<<attempt); attempt++ {
		if !failed("delete substitute", remove()) {
			return
		}
	}
}

// caughtUpAt returns the earliest time at which the members that have returned know the endpoints.
// Their watches start over when they have copied the leader's history.
func (r replicaRules) caughtUpAt(now time.Time) (at time.Time) {
	for _, m := range r.members() {
		if m.State != NodeAlive {
			continue
		}
		at = later(at, m.Since.Add(r.settle))
		if m.Merging && now.Sub(m.Since) < mergeWithin {
			at = later(at, now.Add(r.settle/2))
		}
	}
	return at
}

// isSpare reports whether the pod's owner has a ready pod on a node that is alive. Substitutes do
// not count, because they may all be about to end.
func (r replicaRules) isSpare(pod *corev1.Pod) bool {
	alive := map[string]bool{}
	for _, m := range r.members() {
		alive[m.Name] = m.State == NodeAlive
	}
	return slices.ContainsFunc(r.siblings(pod), func(p *corev1.Pod) bool {
		return !isSubstitute(p) && alive[p.Spec.NodeName] && podReady(p).Status == corev1.ConditionTrue
	})
}

// These three types put [replicaRules] in front of a client's calls for pods.
type (
	replicaClient struct {
		kubernetes.Interface
		rules replicaRules
	}
	replicaCore struct {
		typedcorev1.CoreV1Interface
		rules replicaRules
	}
	replicaPods struct {
		typedcorev1.PodInterface
		rules     replicaRules
		namespace string
	}
)

func (c replicaClient) CoreV1() typedcorev1.CoreV1Interface {
	return replicaCore{c.Interface.CoreV1(), c.rules}
}

func (c replicaCore) Pods(namespace string) typedcorev1.PodInterface {
	return replicaPods{c.CoreV1Interface.Pods(namespace), c.rules, namespace}
}

func (p replicaPods) Create(ctx context.Context, pod *corev1.Pod, options metav1.CreateOptions) (*corev1.Pod, error) {
	p.rules.markSubstitute(pod)
	return p.PodInterface.Create(ctx, pod, options)
}

func (p replicaPods) Delete(ctx context.Context, name string, options metav1.DeleteOptions) error {
	remove := func() error { return p.PodInterface.Delete(ctx, name, options) }
	obj, _, _ := p.rules.pods.GetByKey(cache.NewObjectName(p.namespace, name).String()) // this store has no errors
	pod, known := obj.(*corev1.Pod)
	if !known {
		return remove()
	}
	if isSubstitute(pod) && podReady(pod).Status == corev1.ConditionTrue {
		// The controller leaves this owner alone until it sees the deletion. Waiting here would also
		// hold up the others.
		p.rules.background.Go(func() { p.rules.endSubstitute(ctx, pod, remove) })
		return nil
	}
	if err := p.rules.checkDelete(pod); err != nil {
		return err
	}
	return remove()
}
