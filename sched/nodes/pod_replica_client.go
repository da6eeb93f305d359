package nodes

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/kubernetes"
	typedcorev1 "k8s.io/client-go/kubernetes/typed/core/v1"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/cache"
	"k8s.io/controller-manager/pkg/clientbuilder"

	"github.com/mootkube/moot/sched/partition"
)

var errReturning = errors.New("its node is back, and the pod may be ready again in a moment")

// replicaClients returns a function that creates the client of a controller for replicas. As
// upstream, each acts as the service account of its name.
func replicaClients(cfg *Config, clients Clients, taken TakenOver, pods cache.SharedIndexInformer) (func(name string) (kubernetes.Interface, error), error) {
	if err := pods.AddIndexers(cache.Indexers{byOwner: func(obj any) ([]string, error) { return ownerOf(obj), nil }}); err != nil {
		return nil, fmt.Errorf("index pods by owner: %w", err)
	}
	config := rest.CopyConfig(clients.Controllers)
	config.DisableCompression, config.ContentType = true, taken.Connection.ContentType
	config.QPS, config.Burst = taken.Connection.QPS, int(taken.Connection.Burst)
	root, err := kubernetes.NewForConfig(config)
	if err != nil {
		return nil, fmt.Errorf("create client of the controllers: %w", err)
	}
	builder := clientbuilder.NewDynamicClientBuilder(rest.AnonymousClientConfig(config), root.CoreV1(), metav1.NamespaceSystem)
	rules := replicaRules{leader: clients.Leader, pods: pods.GetIndexer(), members: cfg.Nodes}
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
	leader  kubernetes.Interface
	pods    cache.Indexer
	members func() []Health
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
	isBack := func(m Health) bool {
		return m.Name == pod.Spec.NodeName && m.State == Alive && restorePod(pod, m.StartTime) != nil
	}
	if slices.ContainsFunc(r.members(), isBack) && slices.ContainsFunc(r.siblings(pod), isSubstitute) {
		return errReturning
	}
	return nil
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
	obj, _, _ := p.rules.pods.GetByKey(cache.NewObjectName(p.namespace, name).String()) // this store has no errors
	if pod, known := obj.(*corev1.Pod); known {
		if isSubstitute(pod) && podReady(pod).Status == corev1.ConditionTrue {
			// To its owner the pod then seems to be terminating. See [reconciler.endSubstitutes].
			ending := patch{Metadata: patchMeta{UID: pod.UID, Annotations: map[string]*string{partition.Ending: new(pod.Annotations[partition.SubstituteFor])}}}.encode()
			_, err := p.rules.leader.CoreV1().Pods(p.namespace).Patch(ctx, name, types.MergePatchType, ending, metav1.PatchOptions{}, "status")
			return err
		}
		if err := p.rules.checkDelete(pod); err != nil {
			return err
		}
	}
	return p.PodInterface.Delete(ctx, name, options)
}
