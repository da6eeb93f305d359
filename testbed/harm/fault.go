package harm

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/mootkube/moot/testbed"
)

// fault is what happens to a cell's victims.
type fault string

const (
	cut       fault = "cut"
	flap      fault = "flap"
	stall     fault = "stall"
	kill      fault = "kill"
	stallDisk fault = "diskstall"
	hogCPU    fault = "hog-cpu"
	hogMemory fault = "hog-memory"
	hogDisk   fault = "hog-disk"
	shutdown  fault = "shutdown"
	crash     fault = "crash"
)

// A flapping link is down for flapDown at the start of each flapPeriod.
const (
	flapDown   = 5 * time.Second
	flapPeriod = 30 * time.Second
)

func (f fault) describe() string {
	return map[fault]string{
		cut:       "cut off",
		flap:      "the link drops for 5 s every 30 s",
		stall:     "the daemon is stopped by SIGSTOP",
		kill:      "the daemon is killed and stays away",
		stallDisk: "the disk accepts no write",
		hogCPU:    "a pod uses all CPU",
		hogMemory: "a pod uses all memory",
		hogDisk:   "a pod uses all disk bandwidth",
		shutdown:  "shut down cleanly, and off",
		crash:     "without power",
	}[f]
}

func (f fault) powersOff() bool { return f == shutdown || f == crash }

// silences reports whether the victims answer nothing at all, for some of the time.
func (f fault) silences() bool { return f == cut || f == flap || f.powersOff() }

// hogs returns the resource that a pod uses up, if that is the fault.
func (f fault) hogs() (resource string, ok bool) { return strings.CutPrefix(string(f), "hog-") }

// needsDisk reports whether the nodes need separate disks.
func (f fault) needsDisk() bool { return f == stallDisk || f == hogDisk }

// action changes something on nodes.
type action func(ctx context.Context, nodes ...string) error

// actions returns how to begin a fault, and how to end it.
func (d *deployment) actions(f fault) (begin, end action) {
	b := d.bed
	heal := func(ctx context.Context, _ ...string) error { return b.Heal(ctx) }
	switch f {
	case cut:
		return b.Isolate, heal
	case stall:
		return b.StallDaemon, b.ContinueDaemon
	case kill:
		return b.Kill, b.StartOnly
	case stallDisk:
		return b.StallDisk, func(ctx context.Context, _ ...string) error { return b.Repair(ctx) }
	case shutdown:
		return b.Shutdown, b.StartOnly
	case crash:
		return b.Crash, b.StartOnly
	case hogCPU, hogMemory, hogDisk:
		resource, _ := f.hogs()
		return func(ctx context.Context, nodes ...string) error { return d.startHog(ctx, resource, nodes[0]) },
			func(ctx context.Context, _ ...string) error { return d.stopHog(ctx) }
	}
	panic(fmt.Sprintf("no actions for the fault %q", f))
}

// inject runs a cell's fault from began to its end. It calls nearEnd lastWindow before the end, and
// atEnd just before it undoes the fault.
func (d *deployment) inject(ctx context.Context, c Cell, began time.Time, nearEnd, atEnd func(context.Context) error) error {
	var victims []string
	for _, r := range c.victims {
		victims = append(victims, d.nodes[r])
	}
	type step struct {
		at time.Duration
		do func(context.Context) error
	}
	on := func(a action) func(context.Context) error {
		return func(ctx context.Context) error { return a(ctx, victims...) }
	}
	steps := []step{{c.lasts - lastWindow, nearEnd}, {c.lasts, atEnd}}
	if c.fault == flap {
		var drops []step
		begin, end := d.actions(cut)
		for at := time.Duration(0); at < c.lasts; at += flapPeriod {
			drops = append(drops, step{at, on(begin)}, step{at + flapDown, on(end)})
		}
		steps = append(drops, steps...)
	} else {
		begin, end := d.actions(c.fault)
		steps = []step{{0, on(begin)}, steps[0], steps[1], {c.lasts, on(end)}}
	}
	for _, s := range steps {
		select {
		case <-time.After(time.Until(began.Add(s.at))):
		case <-ctx.Done():
			return ctx.Err()
		}
		if err := s.do(ctx); err != nil {
			return err
		}
	}
	return nil
}

const hogPod = "hog"

// startHog starts a pod without requests or limits.
func (d *deployment) startHog(ctx context.Context, resource, node string) error {
	_, err := d.api[Leader].CoreV1().Pods(d.namespace).Create(ctx, &corev1.Pod{
		ObjectMeta: metav1.ObjectMeta{Name: hogPod},
		Spec: corev1.PodSpec{NodeName: node, Containers: []corev1.Container{{
			Name: hogPod, Image: testbed.DemoImage, Args: []string{"hog", resource},
			Env: []corev1.EnvVar{{Name: "MEMORY", Value: strconv.Itoa(nodeMemory)}},
		}}},
	}, metav1.CreateOptions{})
	return err
}

// stopHog deletes the pod. It fails if the pod never ran, because the cell then had no fault.
func (d *deployment) stopHog(ctx context.Context) error {
	pods := d.api[Leader].CoreV1().Pods(d.namespace)
	return eventually(ctx, "stop the pod "+hogPod, func(ctx context.Context) error {
		pod, err := pods.Get(ctx, hogPod, metav1.GetOptions{})
		if err != nil {
			return err
		}
		if pod.Status.Phase == corev1.PodPending {
			return fmt.Errorf("it has not started: %v", pod.Status.ContainerStatuses)
		}
		return pods.Delete(ctx, hogPod, metav1.DeleteOptions{})
	})
}
