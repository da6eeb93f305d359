package failure

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/mootkube/moot/testbed"
	"github.com/mootkube/moot/testbed/caller"
	"github.com/mootkube/moot/testbed/harness"
)

// Reboot shuts a node down cleanly and boots it again. No request may fail, not even to a single
// replica, preStop hooks must run in the right order, and the node's pods without a controller must
// come back. With cut, the node is partitioned from the others first.
func Reboot(ctx context.Context, b *harness.Bed, node string, cut bool) error {
	via := b.Others(node)[0]
	if err := b.NodesOpen(ctx, via); err != nil {
		return err
	}
	s, err := b.NewSpace(ctx, "reboot", via)
	if err != nil {
		return err
	}
	if err := s.Deploy(ctx, via, "web", int32(len(b.Nodes))); err != nil {
		return err
	}
	bare := rebootPods(s, node)
	if err := errors.Join(createPods(ctx, s, via, bare...), s.Settle(ctx, via, "web", b.Nodes), waitRunning(ctx, s, via, 0, bare...)); err != nil {
		return err
	}
	movable := []string{"web"}
	if !cut { // otherwise the lease decides when a run-once pod moves
		movable = append(movable, "solo", "once")
		if err := deployAlone(ctx, s, via, node, movable[1:]...); err != nil {
			return err
		}
	}
	began := time.Now()
	down := func() error {
		if err := b.Shutdown(ctx, node); err != nil {
			return err
		}
		b.Printf("%s was off after %s", node, harness.Seconds(time.Since(began)))
		for _, name := range movable {
			if err := s.Settle(ctx, via, name, b.Others(node)); err != nil {
				return err
			}
			b.Printf("%s ran elsewhere after %s at the latest", name, harness.Seconds(time.Since(began)))
		}
		return nil
	}
	if cut {
		err = errors.Join(b.Cut(ctx, []string{node}, b.Others(node)), down(), b.Heal(ctx))
	} else {
		err = withoutFailures(ctx, s, via, "web", len(b.Nodes), func() error { return withoutFailures(ctx, s, via, "solo", 1, down) })
	}
	if err != nil {
		return err
	}
	if err := checkStopOrder(s); err != nil {
		return err
	}
	if err := b.Start(ctx, node); err != nil {
		return err
	}
	if err := errors.Join(waitRunning(ctx, s, via, 1, bare...), b.NodesOpen(ctx, via), b.WaitConverged(ctx)); err != nil {
		return err
	}
	b.Printf("its pods without a controller run again")
	return s.End(ctx, via)
}

// deployAlone creates Deployments with one replica on node, and their Services. The one named "once"
// has that partition policy.
func deployAlone(ctx context.Context, s *harness.Space, via, node string, names ...string) error {
	c, err := s.Client(via)
	if err != nil {
		return err
	}
	for _, name := range names {
		d := harness.Deployment(name, map[string]string{"app": name}, 1)
		d.Spec.Template.Spec.Affinity, d.Spec.Template.Spec.TopologySpreadConstraints = harness.PreferNode(node), nil
		if name == "once" {
			d.Annotations = map[string]string{harness.PolicyAnnotation: name}
		}
		if _, err := c.AppsV1().Deployments(s.Name).Create(ctx, d, metav1.CreateOptions{}); err != nil {
			return err
		}
		if err := errors.Join(s.Deploy(ctx, via, name, 1), s.Settle(ctx, via, name, []string{node})); err != nil {
			return err
		}
	}
	return nil
}

// rebootPods returns pods that leave traces in the shared directory when they stop.
func rebootPods(s *harness.Space, node string) []*corev1.Pod {
	trace := func(name string) string { return filepath.Join("/shared", s.Name+"."+name) }
	container := func(name string, preStop *corev1.LifecycleHandler, args ...string) corev1.Container {
		c := corev1.Container{Name: name, Image: testbed.DemoImage, Args: args, VolumeMounts: []corev1.VolumeMount{{Name: "shared", MountPath: "/shared"}}}
		if preStop != nil {
			c.Lifecycle = &corev1.Lifecycle{PreStop: preStop}
		}
		return c
	}
	pod := func(name string, c corev1.Container) *corev1.Pod {
		return &corev1.Pod{ObjectMeta: metav1.ObjectMeta{Name: name}, Spec: corev1.PodSpec{
			NodeName: node, Containers: []corev1.Container{c},
			Volumes: []corev1.Volume{{Name: "shared", VolumeSource: corev1.VolumeSource{HostPath: &corev1.HostPathVolumeSource{Path: testbed.SharedDir}}}},
		}}
	}
	touch := func(name string) *corev1.LifecycleHandler {
		return &corev1.LifecycleHandler{Exec: &corev1.ExecAction{Command: []string{"/web", "touch", trace(name)}}}
	}
	// This one exits with 0 after SIGTERM, although its work is not done.
	task := pod("task", container("task", touch("hook"), "sleep", "3600"))
	task.Spec.RestartPolicy = corev1.RestartPolicyOnFailure
	slow := pod("slow", container("main", &corev1.LifecycleHandler{Sleep: &corev1.SleepAction{Seconds: 3}}, "identity", trace("main")))
	slow.Spec.InitContainers = []corev1.Container{container("sidecar", nil, "identity", trace("sidecar"))}
	slow.Spec.InitContainers[0].RestartPolicy = new(corev1.ContainerRestartPolicyAlways)
	critical := pod("critical", container("critical", touch("critical"), "sleep", "3600"))
	critical.Spec.PriorityClassName = "system-node-critical"
	return []*corev1.Pod{task, slow, critical}
}

// checkStopOrder checks the last writes of [space.rebootPods].
func checkStopOrder(s *harness.Space) error {
	at := map[string]time.Time{}
	for _, name := range []string{"hook", "main", "sidecar", "critical"} {
		info, err := os.Stat(filepath.Join(s.Shared(), s.Name+"."+name))
		if err != nil {
			return fmt.Errorf("a hook or a container left no trace: %w", err)
		}
		at[name] = info.ModTime()
	}
	// Heartbeats have gaps, so each of them is compared with the start of the hook of three seconds.
	for _, name := range []string{"main", "sidecar", "critical"} {
		if at[name].Sub(at["hook"]) < time.Second || at[name].After(at["critical"]) {
			return fmt.Errorf("%s stopped out of turn: %v", name, at)
		}
	}
	return nil
}

func createPods(ctx context.Context, s *harness.Space, via string, pods ...*corev1.Pod) error {
	c, err := s.Client(via)
	if err != nil {
		return err
	}
	for _, pod := range pods {
		if _, err := c.CoreV1().Pods(s.Name).Create(ctx, pod, metav1.CreateOptions{}); err != nil {
			return fmt.Errorf("create pod %s: %w", pod.Name, err)
		}
	}
	return nil
}

// waitRunning waits until pods are ready, and have been restarted that many times.
func waitRunning(ctx context.Context, s *harness.Space, via string, restarts int32, pods ...*corev1.Pod) error {
	c, err := s.Client(via)
	if err != nil {
		return err
	}
	return s.Eventually(ctx, fmt.Sprintf("pods to run after %d restarts", restarts), func(ctx context.Context) error {
		for _, pod := range pods {
			now, err := c.CoreV1().Pods(s.Name).Get(ctx, pod.Name, metav1.GetOptions{})
			if err != nil {
				return err
			}
			if !harness.Ready(*now) || slices.ContainsFunc(now.Status.ContainerStatuses, func(c corev1.ContainerStatus) bool { return c.RestartCount != restarts }) {
				return fmt.Errorf("%s: %+v", harness.Describe([]corev1.Pod{*now}), now.Status.ContainerStatuses)
			}
		}
		return nil
	})
}

// withoutFailures calls a Service through a node port of via while during runs.
func withoutFailures(ctx context.Context, s *harness.Space, via, name string, replicas int, during func() error) error {
	port, err := s.Kubectl(ctx, via, "-n", s.Name, "patch", "service", name, "-p", `{"spec":{"type":"NodePort"}}`, "-o", "jsonpath={.spec.ports[0].nodePort}")
	if err != nil {
		return err
	}
	var mu sync.Mutex
	var failures []error
	answered, pods := 0, map[string]bool{}
	clients, err := s.WebClients(func(began time.Time, answer caller.Answer, err error) {
		mu.Lock()
		defer mu.Unlock()
		if err != nil {
			failures = append(failures, fmt.Errorf("%s: %w", began.Format(time.StampMilli), err))
			return
		}
		answered, pods[answer.Pod] = answered+1, true
	})
	addr, addrErr := s.Addr(via)
	if err := errors.Join(err, addrErr); err != nil {
		return err
	}
	clients.Addresses = []string{addr.String() + ":" + port}
	calling, stop := context.WithCancel(ctx)
	var running sync.WaitGroup
	running.Go(func() { clients.Run(calling) })
	err = s.Eventually(ctx, "answers from all replicas", func(context.Context) error {
		mu.Lock()
		defer mu.Unlock()
		if len(pods) < replicas {
			return fmt.Errorf("only from %v", pods)
		}
		answered, failures = 0, nil
		return nil
	})
	if err == nil {
		err = during()
	}
	stop()
	running.Wait()
	s.Printf("%s: %d of %d requests failed", name, len(failures), answered+len(failures))
	return errors.Join(append(failures[:min(len(failures), 10)], err)...)
}
