// Package shutdown stops this node's pods when its machine powers off or reboots.
//
// [Begun] tells a shutdown of the machine from a stop of the daemon. [Run] then taints the Node,
// takes its pods out of their Services, stops their containers through CRI, and unmounts their
// volumes. The caller stops the kubelet first, so no container is restarted and no pod changes its
// phase. After the boot, the kubelet starts the pods that still belong to this node, and [Untaint]
// opens the node again.
//
// Every step has a time limit, and a step that fails does not hold up the next. All of them
// together take at most [Within].
package shutdown

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os/exec"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"

	"github.com/mootkube/moot/node/leftover"
)

// The time limits of the steps.
const (
	askWithin      = 5 * time.Second // for systemd, and for each of the three steps that only call the API
	withdrawWithin = 20 * time.Second
	podsWithin     = 90 * time.Second // systemd's default for a service
	unmountWithin  = 10 * time.Second
	systemWithin   = 20 * time.Second // DaemonSets and critical pods
	killWithin     = 5 * time.Second  // after the last grace period of either group

	// Within is the longest time that [Run] takes.
	Within = 3*askWithin + withdrawWithin + podsWithin + unmountWithin + systemWithin + 2*killWithin
)

// Config configures [Run].
type Config struct {
	Node          string
	Client        kubernetes.Interface
	RuntimeSocket string // a path
	KubeletDir    string
	// Alone is set if no other node can take over a pod.
	Alone bool
	Log   *slog.Logger
}

// Begun reports whether the machine is shutting down. It asks systemd itself, so it needs neither
// logind nor D-Bus. Without an answer it returns false, and pods keep running.
func Begun(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, askWithin)
	defer cancel()
	state, _ := exec.CommandContext(ctx, "systemctl", "is-system-running").Output() // it fails in every state but "running"
	return strings.TrimSpace(string(state)) == "stopping"
}

// Run stops the node's pods. If it returns nil, no container runs and no volume is mounted.
func Run(ctx context.Context, cfg Config) error {
	try := func(what string, limit time.Duration, step func(context.Context) error) {
		ctx, cancel := context.WithTimeout(ctx, limit)
		defer cancel()
		if err := step(ctx); err != nil {
			cfg.Log.Warn("the shutdown continues although a step failed", "step", what, "err", err)
		}
	}
	var pods []corev1.Pod
	try("taint the node", askWithin, cfg.taint)
	try("move clients to other nodes", withdrawWithin, cfg.withdraw)
	try("list the pods", askWithin, func(ctx context.Context) (err error) {
		pods, err = cfg.pods(ctx)
		return err
	})
	try("mark the pods as not ready", askWithin, func(ctx context.Context) error { return cfg.markUnready(ctx, pods) })

	s, err := newStopper(cfg.RuntimeSocket, pods, cfg.Log)
	if err != nil {
		return err
	}
	defer s.close()
	if err := s.stop(ctx, podsWithin, func(p *corev1.Pod) bool { return !stopsLast(p) }); err != nil {
		cfg.Log.Warn("some pods have not stopped yet", "err", err) // the next call takes them too
	}
	unmounted := cfg.unmount(ctx) // while storage drivers still run
	return errors.Join(unmounted, s.stop(ctx, systemWithin, func(*corev1.Pod) bool { return true }))
}

func (c Config) pods(ctx context.Context) ([]corev1.Pod, error) {
	list, err := c.Client.CoreV1().Pods("").List(ctx, metav1.ListOptions{FieldSelector: "spec.nodeName=" + c.Node})
	if err != nil {
		return nil, fmt.Errorf("list this node's pods: %w", err)
	}
	return list.Items, nil
}

// unmount unmounts all volumes, so that this machine writes nothing to one that another has taken
// over. It abandons a call that hangs in the kernel.
func (c Config) unmount(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, unmountWithin)
	defer cancel()
	done := make(chan error, 1)
	go func() {
		items, err := leftover.Mounts(c.KubeletDir, func(name string) bool { return name == "pods" || name == "plugins" })
		for _, item := range items {
			err = errors.Join(err, item.Remove(ctx))
		}
		done <- err
	}()
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return fmt.Errorf("unmount volumes: %w", ctx.Err())
	}
}
