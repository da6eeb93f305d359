package autoscale

import (
	"context"
	"fmt"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/client-go/informers"
	"k8s.io/client-go/kubernetes"
	fwk "k8s.io/kube-scheduler/framework"
	schedconfig "k8s.io/kubernetes/pkg/scheduler/apis/config"
	"k8s.io/kubernetes/pkg/scheduler/apis/config/latest"
	schedcache "k8s.io/kubernetes/pkg/scheduler/backend/cache"
	"k8s.io/kubernetes/pkg/scheduler/framework"
	"k8s.io/kubernetes/pkg/scheduler/framework/plugins"
	"k8s.io/kubernetes/pkg/scheduler/framework/plugins/names"
	"k8s.io/kubernetes/pkg/scheduler/framework/plugins/nodevolumelimits"
	frameworkruntime "k8s.io/kubernetes/pkg/scheduler/framework/runtime"
	"k8s.io/kubernetes/pkg/scheduler/metrics"
)

// Simulator places pods in a given cluster as the scheduler would. It is not safe for concurrent
// use.
type Simulator struct {
	framework framework.Framework
	lister    *lister
	// known caches the scheduler's PodInfo of the pods last loaded. Building these is the slowest
	// step, and most pods are loaded again.
	known map[*corev1.Pod]*framework.PodInfo
}

// lister is what the scheduler's plugins see. The snapshot is replaced, the lister stays.
type lister struct{ *schedcache.Snapshot }

// NewSimulator returns a Simulator that runs until ctx ends. It registers informers for volumes and
// other resources. The caller must then start the factory and wait for it to sync.
func NewSimulator(ctx context.Context, client kubernetes.Interface, from informers.SharedInformerFactory) (*Simulator, error) {
	metrics.Register()
	config, err := latest.Default()
	if err != nil {
		return nil, fmt.Errorf("configure scheduler: %w", err)
	}
	profile := config.Profiles[0]
	// Providers do not report which devices a new machine has.
	profile.Plugins.MultiPoint.Enabled = slices.DeleteFunc(profile.Plugins.MultiPoint.Enabled, func(p schedconfig.Plugin) bool {
		return p.Name == names.DynamicResources
	})
	l := &lister{schedcache.NewEmptySnapshot()}
	f, err := frameworkruntime.NewFramework(ctx, plugins.NewInTreeRegistry(), &profile,
		frameworkruntime.WithClientSet(client),
		frameworkruntime.WithInformerFactory(from),
		frameworkruntime.WithSnapshotSharedLister(l),
		frameworkruntime.WithSharedCSIManager(nodevolumelimits.NewCSIManager(from.Storage().V1().CSINodes().Lister())),
	)
	if err != nil {
		return nil, fmt.Errorf("make scheduler's plugins: %w", err)
	}
	return &Simulator{framework: f, lister: l}, nil
}

// rest places pods one by one, each on the first node by name that fits, and returns those that fit
// nowhere.
func (s *Simulator) rest(ctx context.Context, nodes []*corev1.Node, running, pods []*corev1.Pod) []*corev1.Pod {
	s.load(nodes, running)
	var left []*corev1.Pod
	for _, pod := range pods {
		if ok, _ := s.place(ctx, pod); !ok {
			left = append(left, pod)
		}
	}
	return left
}

// load replaces the cluster. Pods that are on none of the nodes are left out.
func (s *Simulator) load(nodes []*corev1.Node, pods []*corev1.Pod) {
	there := make(map[string]bool, len(nodes))
	for _, node := range nodes {
		there[node.Name] = true
	}
	s.lister.Snapshot = schedcache.NewSnapshot(nil, nodes)
	if err := s.lister.StartMutations(); err != nil {
		panic(err) // the snapshot is new
	}
	known := make(map[*corev1.Pod]*framework.PodInfo, len(pods))
	for _, pod := range pods {
		if !there[pod.Spec.NodeName] || finished(pod) {
			continue
		}
		if known[pod] = s.known[pod]; known[pod] == nil {
			known[pod], _ = framework.NewPodInfo(pod) // the scheduler also ignores this error
		}
		if err := s.lister.AddPod(known[pod], pod.Spec.NodeName); err != nil {
			panic(err) // only before StartMutations
		}
	}
	s.known = known
}

// place puts a pod on a node and reports whether it fit. If not, why is the last node's reason.
func (s *Simulator) place(ctx context.Context, pod *corev1.Pod) (ok bool, why string) {
	pod = pod.DeepCopy()
	pod.Spec.NodeName = ""
	state := framework.NewCycleState()
	result, status, _ := s.framework.RunPreFilterPlugins(ctx, state, pod)
	if !status.IsSuccess() {
		return false, strings.Join(status.Reasons(), ", ")
	}
	infos, err := s.lister.List()
	if err != nil {
		return false, err.Error()
	}
	for _, info := range slices.SortedFunc(slices.Values(infos), byName) {
		if !result.AllNodes() && !result.NodeNames.Has(info.Node().Name) {
			continue
		}
		if status := s.framework.RunFilterPlugins(ctx, state, pod, info); !status.IsSuccess() {
			why = strings.Join(status.Reasons(), ", ")
			continue
		}
		pod.Spec.NodeName = info.Node().Name
		placed, err := framework.NewPodInfo(pod)
		if err == nil {
			err = s.lister.AddPod(placed, pod.Spec.NodeName)
		}
		if err != nil {
			return false, err.Error()
		}
		return true, ""
	}
	return false, why
}

func byName(a, b fwk.NodeInfo) int { return strings.Compare(a.Node().Name, b.Node().Name) }
