package shutdown

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	cri "k8s.io/cri-api/pkg/apis/runtime/v1"
	kubelettypes "k8s.io/kubelet/pkg/types"
	podutil "k8s.io/kubernetes/pkg/api/v1/pod"
	kubetypes "k8s.io/kubernetes/pkg/kubelet/types"
)

// leastGrace is the time that a container has after SIGTERM even if its hook used up the grace
// period. The kubelet does the same.
const leastGrace = 2 * time.Second

// stopper stops pods by the kubelet's rules.
type stopper struct {
	conn    *grpc.ClientConn
	runtime cri.RuntimeServiceClient
	pods    map[string]*corev1.Pod // by the UID that the runtime knows
	log     *slog.Logger
}

func newStopper(socket string, pods []corev1.Pod, log *slog.Logger) (*stopper, error) {
	conn, err := grpc.NewClient("unix://"+socket, grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(math.MaxInt32)))
	if err != nil {
		return nil, fmt.Errorf("connect to the container runtime: %w", err)
	}
	s := &stopper{conn: conn, runtime: cri.NewRuntimeServiceClient(conn), pods: map[string]*corev1.Pod{}, log: log}
	for i := range pods {
		s.pods[cmp.Or(pods[i].Annotations[corev1.MirrorPodAnnotationKey], string(pods[i].UID))] = &pods[i]
	}
	return s, nil
}

func (s *stopper) close() { _ = s.conn.Close() }

// stopsLast reports whether other pods may need this one while they stop.
func stopsLast(pod *corev1.Pod) bool {
	owner := metav1.GetControllerOf(pod)
	return owner != nil && owner.Kind == "DaemonSet" || kubetypes.IsCriticalPod(pod)
}

// stop stops the chosen pods, all at once. limit shortens longer grace periods.
func (s *stopper) stop(ctx context.Context, limit time.Duration, chosen func(*corev1.Pod) bool) error {
	ctx, cancel := context.WithTimeout(ctx, limit+killWithin)
	defer cancel()
	sandboxes, err := s.runtime.ListPodSandbox(ctx, &cri.ListPodSandboxRequest{})
	if err != nil {
		return fmt.Errorf("list sandboxes: %w", err)
	}
	running, err := s.runtime.ListContainers(ctx, &cri.ListContainersRequest{
		Filter: &cri.ContainerFilter{State: &cri.ContainerStateValue{State: cri.ContainerState_CONTAINER_RUNNING}},
	})
	if err != nil {
		return fmt.Errorf("list containers: %w", err)
	}
	containers := map[string][]*cri.Container{}
	for _, c := range running.GetContainers() {
		containers[c.GetPodSandboxId()] = append(containers[c.GetPodSandboxId()], c)
	}
	var group errgroup.Group
	for _, sandbox := range sandboxes.GetItems() {
		id, meta := sandbox.GetId(), sandbox.GetMetadata()
		// A pod that the API does not know gets the defaults.
		pod := cmp.Or(s.pods[meta.GetUid()], &corev1.Pod{ObjectMeta: metav1.ObjectMeta{Namespace: meta.GetNamespace(), Name: meta.GetName()}})
		if !chosen(pod) || sandbox.GetState() != cri.PodSandboxState_SANDBOX_READY && len(containers[id]) == 0 {
			continue
		}
		group.Go(func() error {
			if err := s.stopPod(ctx, pod, id, containers[id], time.Now().Add(min(grace(pod), limit))); err != nil {
				return fmt.Errorf("stop pod %s/%s: %w", pod.Namespace, pod.Name, err)
			}
			return nil
		})
	}
	return group.Wait()
}

func grace(pod *corev1.Pod) time.Duration {
	seconds := cmp.Or(pod.DeletionGracePeriodSeconds, pod.Spec.TerminationGracePeriodSeconds, new(int64(corev1.DefaultTerminationGracePeriodSeconds)))
	return time.Duration(min(*seconds, math.MaxInt32)) * time.Second
}

// stopPod runs all preStop hooks at once, and stops each container after its hook. Sidecars also
// wait for the main containers, and for the sidecars that were started after them.
func (s *stopper) stopPod(ctx context.Context, pod *corev1.Pod, sandbox string, containers []*cri.Container, deadline time.Time) error {
	graceful, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()
	stopped, errs := make([]chan struct{}, len(containers)), make([]error, len(containers))
	for i := range stopped {
		stopped[i] = make(chan struct{})
	}
	var running sync.WaitGroup
	for i, c := range containers {
		running.Go(func() {
			defer close(stopped[i])
			spec, turn := specOf(pod, c)
			s.preStop(graceful, pod, spec, c.GetId())
			for j, other := range containers {
				if _, before := specOf(pod, other); before < turn {
					select {
					case <-stopped[j]:
					case <-graceful.Done():
					}
				}
			}
			errs[i] = s.stopContainer(ctx, pod, spec, c.GetId(), max(time.Until(deadline), leastGrace))
		})
	}
	running.Wait()
	_, err := s.runtime.StopPodSandbox(ctx, &cri.StopPodSandboxRequest{PodSandboxId: sandbox})
	return errors.Join(append(errs, unlessGone(err))...)
}

// specOf returns a container's spec, and its turn to stop: 0, or more for a sidecar.
func specOf(pod *corev1.Pod, c *cri.Container) (spec *corev1.Container, turn int) {
	named := func(spec corev1.Container) bool {
		return spec.Name == c.GetLabels()[kubelettypes.KubernetesContainerNameLabel]
	}
	if i := slices.IndexFunc(pod.Spec.Containers, named); i >= 0 {
		return &pod.Spec.Containers[i], 0
	}
	i := slices.IndexFunc(pod.Spec.InitContainers, named)
	if i < 0 {
		return &corev1.Container{}, 0
	}
	if spec = &pod.Spec.InitContainers[i]; podutil.IsRestartableInitContainer(spec) {
		turn = len(pod.Spec.InitContainers) - i
	}
	return spec, turn
}

// stopContainer stops a container. Many programs exit with 0 after SIGTERM, and after the boot the
// kubelet would take that for a finished task. So such a container is removed, and counts as lost.
func (s *stopper) stopContainer(ctx context.Context, pod *corev1.Pod, spec *corev1.Container, id string, grace time.Duration) error {
	_, err := s.runtime.StopContainer(ctx, &cri.StopContainerRequest{ContainerId: id, Timeout: int64(grace.Round(time.Second) / time.Second)})
	if err != nil || podutil.ContainerShouldRestart(*spec, pod.Spec, 0) {
		return unlessGone(err)
	}
	state, err := s.runtime.ContainerStatus(ctx, &cri.ContainerStatusRequest{ContainerId: id})
	if err == nil && state.GetStatus().GetExitCode() == 0 {
		_, err = s.runtime.RemoveContainer(ctx, &cri.RemoveContainerRequest{ContainerId: id})
	}
	return unlessGone(err)
}

func unlessGone(err error) error {
	if status.Code(err) == codes.NotFound {
		return nil
	}
	return err
}
