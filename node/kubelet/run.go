package kubelet

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/go-logr/logr"
	"github.com/google/cadvisor/lib/container/containerd"
	"golang.org/x/sync/errgroup"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	utilfeature "k8s.io/apiserver/pkg/util/feature"
	clientset "k8s.io/client-go/kubernetes"
	"k8s.io/client-go/kubernetes/scheme"
	typedcorev1 "k8s.io/client-go/kubernetes/typed/core/v1"
	"k8s.io/client-go/tools/record"
	"k8s.io/klog/v2"
	"k8s.io/kubernetes/cmd/kubelet/app"
	"k8s.io/kubernetes/cmd/kubelet/app/options"
)

// Kubelet is one kubelet, not yet started.
type Kubelet struct {
	cfg     Config
	server  *options.KubeletServer
	limiter *CrashLoopLimiter // does nothing without a file

	starting atomic.Bool // from Begin until the start is settled
}

// New builds the kubelet's configuration. It starts nothing.
func New(cfg Config) (*Kubelet, error) {
	if err := cfg.Validate(); err != nil {
		return nil, fmt.Errorf("check kubelet settings: %w", err)
	}
	server, err := newServer(&cfg)
	if err != nil {
		return nil, err
	}
	return &Kubelet{cfg: cfg, server: server, limiter: NewCrashLoopLimiter(cfg.CrashLoopFile, fingerprint(server))}, nil
}

// fingerprint changes whenever the kubelet's settings do.
func fingerprint(server *options.KubeletServer) string {
	raw, err := json.Marshal(server)
	if err != nil {
		raw = fmt.Appendf(nil, "%+v", server)
	}
	sum := sha256.Sum256(raw)
	return hex.EncodeToString(sum[:8])
}

// Run runs the kubelet until ctx ends, and then returns nil. containerd must
// answer and the API server must be ready. ready, which may be nil, is called
// once: when the Node has reported Ready since this start.
//
// Run returns a [*CrashLoopError] at once, having started nothing, when earlier
// starts took the process down. It may be called once in a process. Pods keep
// running when it returns.
func (k *Kubelet) Run(ctx context.Context, ready func()) (err error) {
	if err := k.limiter.Begin(); err != nil {
		return err
	}
	k.starting.Store(true)
	asked := ctx
	defer func() {
		if err != nil && asked.Err() == nil {
			k.limiter.Note(err.Error()) // the start failed, so it stays recorded
			return
		}
		if err := k.settle(); err != nil {
			k.cfg.Log.Warn("cannot remove the kubelet's crash-loop state", "err", err)
		}
	}()
	// Without it, container metrics have no names of pods and containers.
	*containerd.ArgContainerdEndpoint = k.cfg.RuntimeSocket
	clients, err := newClients(k.server)
	if err != nil {
		return err
	}
	guard, stopEvents, err := k.protectMemory(ctx, clients)
	if err != nil {
		return err
	}
	defer stopEvents()
	if k.cfg.Admit != nil {
		stop, err := startCRIProxy(&k.cfg, guard.admit)
		if err != nil {
			return err
		}
		defer stop()
	}
	defer clients.sever() // before the runtime goes away
	seen, err := ensureKmsg("/dev/kmsg")
	if err != nil {
		return err
	}
	if !seen {
		k.cfg.Log.Warn("the kernel log cannot be read: out-of-memory kills will not be reported as events")
	}

	ctx = klog.NewContext(ctx, logr.FromSlogHandler(startLog{
		Handler: k.cfg.Log.Handler(), note: k.limiter.Note, starting: &k.starting, stopped: ctx.Done(),
	}))
	deps, err := app.UnsecuredDependencies(ctx, k.server, utilfeature.DefaultFeatureGate)
	if err != nil {
		return fmt.Errorf("build kubelet: %w", err)
	}
	deps.KubeClient, deps.HeartbeatClient, deps.EventClient = clients.kube, clients.heartbeat, clients.events
	deps.OnHeartbeatFailure = clients.closeIdle
	if k.cfg.Refuses != nil {
		auth, reload, err := app.BuildAuth(types.NodeName(k.cfg.NodeName), clients.kube, k.server.KubeletConfiguration)
		if err != nil {
			return fmt.Errorf("build authentication: %w", err)
		}
		reload(ctx.Done())
		deps.Auth = refusingAuth{auth, k.cfg.Refuses}
	}

	started := time.Now()
	group, groupCtx := errgroup.WithContext(ctx)
	group.Go(func() error {
		if err := app.Run(groupCtx, k.server, deps, utilfeature.DefaultFeatureGate); err != nil {
			return fmt.Errorf("run kubelet: %w", err)
		}
		return context.Cause(groupCtx)
	})
	group.Go(func() error { return k.watchReady(groupCtx, clients.kube, started, ready) })
	group.Go(func() error { return k.settleLater(groupCtx) })
	group.Go(func() error { return keepCSINode(groupCtx, k.cfg.NodeName, clients.kube) })
	group.Go(func() error { guard.run(groupCtx); return nil })
	if err := group.Wait(); err != nil && ctx.Err() == nil {
		return err
	}
	return nil
}

// protectMemory reserves the daemon's memory, and returns the guard that protects the pods' memory
// from substitutes.
func (k *Kubelet) protectMemory(ctx context.Context, c *clients) (guard *substitutes, stopEvents func(), err error) {
	m, err := newMemory(k.server)
	if err != nil {
		return nil, nil, err
	}
	if err := k.reserve(ctx, c.kube, m); err != nil && ctx.Err() == nil {
		k.cfg.Log.Warn("no memory is reserved for the daemon until its next start", "err", err)
	}
	events := record.NewBroadcaster()
	recorder := events.NewRecorder(scheme.Scheme, corev1.EventSource{Component: "moot", Host: k.cfg.NodeName})
	if guard, err = newSubstitutes(k.cfg.NodeName, m, c.kube, recorder, k.cfg.Log); err != nil {
		events.Shutdown()
		return nil, nil, err
	}
	events.StartRecordingToSink(&typedcorev1.EventSinkImpl{Interface: c.events.Events("")})
	return guard, events.Shutdown, nil
}

// settleLater marks the start as survived once the kubelet has been up for long
// enough, ready or not: a node without a network is not a crash loop.
func (k *Kubelet) settleLater(ctx context.Context) error {
	timer := time.NewTimer(stableAfter)
	defer timer.Stop()
	select {
	case <-ctx.Done():
		return nil
	case <-timer.C:
		return k.settle()
	}
}

// settle ends the start: it was no crash.
func (k *Kubelet) settle() error {
	k.starting.Store(false)
	return k.limiter.Settle()
}

// watchReady polls the Node until it has reported Ready since started. It polls because this takes
// only seconds and must not depend on a working watch.
func (k *Kubelet) watchReady(ctx context.Context, client clientset.Interface, started time.Time, ready func()) error {
	ticker := time.NewTicker(200 * time.Millisecond)
	defer ticker.Stop()
	for {
		node, err := client.CoreV1().Nodes().Get(ctx, k.cfg.NodeName, metav1.GetOptions{ResourceVersion: "0"})
		if err == nil && readySince(node, started) {
			break
		}
		select {
		case <-ctx.Done():
			return nil
		case <-ticker.C:
		}
	}
	if err := k.settle(); err != nil {
		return err
	}
	if ready != nil {
		ready()
	}
	return nil
}

// readySince reports whether node reported Ready at or after t. The API stores whole seconds.
func readySince(node *corev1.Node, t time.Time) bool {
	for _, c := range node.Status.Conditions {
		if c.Type == corev1.NodeReady {
			return c.Status == corev1.ConditionTrue && !c.LastHeartbeatTime.Time.Before(t.Truncate(time.Second))
		}
	}
	return false
}

// IsCrashLoop reports whether err is a [*CrashLoopError].
func IsCrashLoop(err error) bool {
	var loop *CrashLoopError
	return errors.As(err, &loop)
}
