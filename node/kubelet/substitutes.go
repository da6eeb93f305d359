package kubelet

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"sync"
	"time"

	"golang.org/x/sys/unix"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	coreinformers "k8s.io/client-go/informers/core/v1"
	clientset "k8s.io/client-go/kubernetes"
	"k8s.io/client-go/tools/cache"
	"k8s.io/client-go/tools/record"

	"github.com/mootkube/moot/gossip/wake"
	"github.com/mootkube/moot/sched/partition"
)

const (
	// A substitute that has just started counts with its request, and with at least leastNeed,
	// until its real use shows after startupTime.
	leastNeed   = 64 * mib
	startupTime = 5 * time.Second
	// fastestGrowth, in bytes per second, determines how often memory is measured.
	fastestGrowth           = 2048 * mib
	shortestLook, slowLook  = 20 * time.Millisecond, time.Second
	admitEvery, exitsWithin = 250 * time.Millisecond, time.Second
)

var errDeleted = errors.New("the pod was deleted")

// substitutes keeps substitutes from using up the memory of the node's other pods. They start only
// while memory is spare, and are killed before the kubelet would evict any pod. The kubelet
// restarts them through [substitutes.admit]. Without substitutes nothing is measured.
type substitutes struct {
	memory  memory
	client  clientset.Interface
	events  record.EventRecorder
	log     *slog.Logger
	pods    cache.SharedIndexInformer // reduced by stripPod
	changed wake.Signal               // fires when a substitute appears

	mu       sync.Mutex
	starting map[types.UID]start // by pod
	needs    map[types.UID]int64 // by workload: what a pod needed when it was killed
}

type start struct {
	need  int64
	until time.Time
}

func newSubstitutes(node string, m memory, client clientset.Interface, events record.EventRecorder, log *slog.Logger) (*substitutes, error) {
	s := &substitutes{
		memory: m, client: client, events: events, log: log, changed: wake.New(),
		starting: map[types.UID]start{}, needs: map[types.UID]int64{},
		pods: coreinformers.NewFilteredPodInformer(client, "", 0, nil, func(o *metav1.ListOptions) { o.FieldSelector = "spec.nodeName=" + node }),
	}
	look := func(obj any) {
		if pod, ok := obj.(*corev1.Pod); ok && isSubstitute(pod) {
			s.changed.Fire()
		}
	}
	_, err := s.pods.AddEventHandler(cache.ResourceEventHandlerFuncs{AddFunc: look, UpdateFunc: func(_, obj any) { look(obj) }})
	if err = errors.Join(err, s.pods.SetTransform(stripPod)); err != nil {
		return nil, fmt.Errorf("watch substitutes: %w", err)
	}
	return s, nil
}

// stripPod reduces a pod that is no substitute to its identity.
func stripPod(obj any) (any, error) {
	if pod, ok := obj.(*corev1.Pod); ok && !isSubstitute(pod) {
		return &corev1.Pod{ObjectMeta: metav1.ObjectMeta{Namespace: pod.Namespace, Name: pod.Name, UID: pod.UID, ResourceVersion: pod.ResourceVersion}}, nil
	}
	return obj, nil
}

func isSubstitute(pod *corev1.Pod) bool {
	_, is := pod.Annotations[partition.SubstituteFor]
	return is
}

func workloadOf(pod *corev1.Pod) types.UID {
	if owner := metav1.GetControllerOf(pod); owner != nil {
		return owner.UID
	}
	return pod.UID
}

// margin is the spare memory below which substitutes are killed. They start only above twice that.
func (s *substitutes) margin() int64 { return min(max(s.memory.capacity/20, 64*mib), 512*mib) }

// admit is an [Admit] that makes substitutes wait for memory. A pod that cannot be looked up passes.
func (s *substitutes) admit(ctx context.Context, namespace, name, uid string) error {
	tick := time.NewTicker(admitEvery)
	defer tick.Stop()
	for waited := false; ; waited = true {
		pod := s.lookUp(ctx, namespace, name, types.UID(uid))
		switch {
		case waited && (pod == nil || pod.DeletionTimestamp != nil):
			return errDeleted
		case pod == nil || !isSubstitute(pod):
			return nil
		}
		missing := s.claim(pod, s.memory.spare(), time.Now())
		if missing <= 0 {
			return nil
		}
		why := fmt.Sprintf("this substitute must not push out other pods, and waits for %d MiB more free memory", (missing+mib-1)/mib)
		if !waited {
			s.events.Eventf(pod, corev1.EventTypeWarning, "WaitsForMemory", "Not started: %s", why)
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return errors.New(why)
		}
	}
}

// lookUp finds a pod, or returns nil. The informer may be behind the kubelet's.
func (s *substitutes) lookUp(ctx context.Context, namespace, name string, uid types.UID) *corev1.Pod {
	obj, _, _ := s.pods.GetStore().GetByKey(namespace + "/" + name) // this store has no errors
	if pod, ok := obj.(*corev1.Pod); ok && pod.UID == uid {
		return pod
	}
	if pod, err := s.client.CoreV1().Pods(namespace).Get(ctx, name, metav1.GetOptions{}); err == nil && pod.UID == uid {
		return pod
	}
	return nil
}

// claim sets memory aside for a pod that starts now. If the result is positive, that much is missing.
func (s *substitutes) claim(pod *corev1.Pod, spare int64, now time.Time) (missing int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	maps.DeleteFunc(s.starting, func(_ types.UID, st start) bool { return !now.Before(st.until) })
	need := max(leastNeed, memoryRequest(pod), s.needs[workloadOf(pod)])
	if _, has := s.starting[pod.UID]; !has { // otherwise this is its next container
		missing = need + 2*s.margin() - spare
		for _, st := range s.starting {
			missing += st.need
		}
	}
	if missing <= 0 {
		s.starting[pod.UID] = start{need: need, until: now.Add(startupTime)}
	}
	return missing
}

// run kills substitutes when memory runs short, until ctx ends.
func (s *substitutes) run(ctx context.Context) {
	var running sync.WaitGroup
	defer running.Wait()
	running.Go(func() { s.pods.RunWithContext(ctx) })
	for ctx.Err() == nil {
		var again <-chan time.Time
		if pods := s.list(); len(pods) > 0 {
			above := s.memory.spare() - s.margin()
			wait := min(max(time.Duration(above/mib)*time.Second/(fastestGrowth/mib), shortestLook), slowLook)
			if above < 0 && !s.killLargest(ctx, pods) {
				wait = admitEvery // none runs, and none can start
			}
			again = time.After(wait)
		}
		select {
		case <-ctx.Done():
		case <-s.changed:
		case <-again:
		}
	}
}

// list returns the node's substitutes, and forgets the workloads that have none.
func (s *substitutes) list() (pods []*corev1.Pod) {
	workloads := map[types.UID]bool{}
	for _, obj := range s.pods.GetStore().List() {
		if pod, ok := obj.(*corev1.Pod); ok && isSubstitute(pod) {
			pods, workloads[workloadOf(pod)] = append(pods, pod), true
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	maps.DeleteFunc(s.needs, func(uid types.UID, _ int64) bool { return !workloads[uid] })
	return pods
}

// killLargest kills the running pod that uses the most memory, and waits for its processes to exit.
// It sends the signals itself, because the runtime may need longer than the memory lasts.
func (s *substitutes) killLargest(ctx context.Context, pods []*corev1.Pod) (found bool) {
	var victim *corev1.Pod
	var cgroup string
	var most int64
	for _, pod := range pods {
		if dir := s.memory.podCgroup(pod.UID); dir != "" {
			if used := workingSet(dir); used > most && len(processesIn(dir)) > 0 {
				victim, cgroup, most = pod, dir, used
			}
		}
	}
	if victim == nil {
		return false
	}
	s.mu.Lock()
	delete(s.starting, victim.UID)
	s.needs[workloadOf(victim)] = max(s.needs[workloadOf(victim)], most+most/4) // it had not finished growing
	s.mu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, exitsWithin)
	defer cancel()
	for pids := processesIn(cgroup); len(pids) > 0 && ctx.Err() == nil; pids = processesIn(cgroup) {
		for _, pid := range pids {
			_ = unix.Kill(pid, unix.SIGKILL) // it may have exited
		}
		select {
		case <-time.After(shortestLook):
		case <-ctx.Done():
		}
	}
	s.log.Warn("killed a substitute because memory is short", "pod", victim.Namespace+"/"+victim.Name, "usedMiB", most/mib)
	s.events.Eventf(victim, corev1.EventTypeWarning, "YieldedMemory",
		"Killed because memory is short, and a substitute must not push out other pods. It used %d MiB, and starts again when there is room.", most/mib)
	return true
}
