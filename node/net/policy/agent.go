package policy

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/informers"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/kubernetes/scheme"
	networkinglisters "k8s.io/client-go/listers/networking/v1"
	"k8s.io/client-go/tools/cache"
	"k8s.io/client-go/tools/events"

	"github.com/mootkube/moot/ebpf"
	"github.com/mootkube/moot/gossip/wake"
	"github.com/mootkube/moot/sched/kube"
)

const (
	settle = 50 * time.Millisecond // changes within this time are batched
	retry  = time.Second           // delay after a failed sync
	renew  = 30 * time.Second      // interval at which the programs are attached again
)

// Config configures an [Agent].
type Config struct {
	NodeName   string
	Kubeconfig string // of a client that may read pods, and record Events
	Socket     string // where the CNI plugin waits for a new pod's policies
	Pins       string // of the eBPF programs that serve Services
	Memory     uint64 // bytes that the node may use; sizes the eBPF maps
	// Unsupported waits until the Service proxy has chosen its mode. It returns the reason why
	// policies cannot be enforced in that mode, or "".
	Unsupported func(context.Context) string
	Log         *slog.Logger
}

func (c *Config) validate() error {
	switch {
	case c.NodeName == "":
		return errors.New("policy: no node name")
	case !filepath.IsAbs(c.Kubeconfig) || !filepath.IsAbs(c.Socket) || !filepath.IsAbs(c.Pins):
		return errors.New("policy: a path is not absolute")
	case c.Unsupported == nil || c.Log == nil:
		return errors.New("policy: no Unsupported or logger")
	}
	return nil
}

// Agent enforces NetworkPolicies for the pods of one node.
type Agent struct {
	cfg      Config
	client   kubernetes.Interface
	trigger  wake.Signal
	requests chan request
	warning  atomic.Pointer[string]
	failure  atomic.Pointer[string] // of the last step

	// Only the loop uses the fields below.
	why      string // why policies cannot be enforced; empty if they can
	reported map[types.UID]bool
	filter   *ebpf.Filter // nil before there is a policy
	view     *view
	numbers  *numbers
	pending  []request
	local    map[types.UID]attachment // pods of this node
	renewed  time.Time
}

// New returns an agent. It starts nothing.
func New(cfg Config) (*Agent, error) {
	if err := cfg.validate(); err != nil {
		return nil, err
	}
	client, err := kube.Client(cfg.Kubeconfig)
	if err != nil {
		return nil, err
	}
	return &Agent{
		cfg: cfg, client: client, trigger: wake.New(), requests: make(chan request),
		reported: map[types.UID]bool{}, numbers: newNumbers(), local: map[types.UID]attachment{},
	}, nil
}

// Warning returns a message if policies exist but are not enforced on this node, or "".
func (a *Agent) Warning() string {
	if w := a.warning.Load(); w != nil {
		return *w
	}
	return ""
}

// Run enforces policies until ctx ends, and then returns nil. They stay in force afterwards.
func (a *Agent) Run(ctx context.Context) error {
	listener, err := listen(a.cfg.Socket)
	if err != nil {
		return err
	}
	broadcaster := events.NewBroadcaster(&events.EventSinkImpl{Interface: a.client.EventsV1()})
	defer broadcaster.Shutdown()
	if err := broadcaster.StartRecordingToSinkWithContext(ctx); err != nil {
		return errors.Join(fmt.Errorf("record policy events: %w", err), listener.Close())
	}
	group, ctx := errgroup.WithContext(ctx)
	group.Go(func() error { return a.answer(ctx, listener) })
	group.Go(func() error { return a.loop(ctx, broadcaster.NewRecorder(scheme.Scheme, "moot-policy")) })
	return group.Wait()
}

func (a *Agent) loop(ctx context.Context, recorder events.EventRecorder) error {
	a.why = a.cfg.Unsupported(ctx)
	factory := informers.NewSharedInformerFactoryWithOptions(a.client, 0, informers.WithTransform(trimManagedFields))
	policies := factory.Networking().V1().NetworkPolicies()
	if err := a.wakeBy(policies.Informer()); err != nil {
		return err
	}
	factory.Start(ctx.Done())
	defer factory.Shutdown()
	if !cache.WaitForCacheSync(ctx.Done(), policies.Informer().HasSynced) {
		return nil
	}
	if list, err := policies.Lister().List(labels.Everything()); a.why != "" || err == nil && len(list) == 0 {
		if err := ebpf.RemoveFilters(); err != nil { // left by an earlier process
			a.cfg.Log.Warn("deleted NetworkPolicies may still apply to some pods", "err", err)
		}
	}
	defer func() {
		if a.filter != nil {
			a.filter.Close()
			a.view.stop()
		}
	}()
	timer := time.NewTimer(0)
	defer timer.Stop()
	reported, changed := "", false
	for {
		select {
		case <-ctx.Done():
			return nil
		case q := <-a.requests: // a pod waits for it
			a.pending = append(a.pending, q)
			a.takeWaiting()
		case <-a.trigger:
			if !changed { // a steady stream of changes must not delay the sync forever
				timer.Reset(settle)
			}
			changed = true
			continue
		case <-timer.C:
			changed = false
		}
		if err := a.step(ctx, policies.Lister(), recorder); err != nil && ctx.Err() == nil {
			if reported != err.Error() {
				a.cfg.Log.Error("cannot enforce all NetworkPolicies, retrying", "err", err)
			}
			reported = err.Error()
			timer.Reset(retry)
		} else {
			reported = ""
			if !changed {
				timer.Reset(renew)
			}
		}
		failure := reported // a copy, because request handlers read it concurrently
		a.failure.Store(&failure)
	}
}

// takeWaiting collects all queued requests, so that one step answers them.
func (a *Agent) takeWaiting() {
	for {
		select {
		case q := <-a.requests:
			a.pending = append(a.pending, q)
		default:
			return
		}
	}
}

// step applies the current policies and answers the requests that it can.
func (a *Agent) step(ctx context.Context, lister networkinglisters.NetworkPolicyLister, recorder events.EventRecorder) error {
	policies, err := lister.List(labels.Everything())
	if err != nil {
		return fmt.Errorf("list policies: %w", err)
	}
	if len(policies) > 0 && a.filter == nil && a.why == "" {
		if err := a.begin(ctx); err != nil {
			return err
		}
	}
	a.reportNotEnforced(policies, recorder)
	restricted := map[string]bool{}
	for _, p := range policies {
		restricted[p.Namespace] = true
	}
	a.release(func(q request) bool { return a.filter == nil || !restricted[q.pod.Namespace] })
	if a.filter == nil {
		return nil
	}
	c, err := a.view.read(a.local, a.pending)
	if err != nil {
		return err
	}
	c.policies = policies
	if a.numbers.full() {
		a.numbers = newNumbers()
	}
	err = a.filter.Apply(compile(c, a.numbers))
	if time.Since(a.renewed) > renew {
		err = errors.Join(err, a.filter.Renew())
		a.renewed = time.Now()
	}
	a.release(func(q request) bool {
		device, is := deviceOf(q.pod.Interface)
		return is && a.filter.Enforced(device)
	})
	return err
}

// begin loads the programs and starts the informers that only clusters with policies need.
func (a *Agent) begin(ctx context.Context) error {
	filter, err := ebpf.OpenFilter(a.cfg.Pins, a.cfg.Memory)
	if err != nil {
		a.why = fmt.Sprintf("the kernel rejected their eBPF programs; restart the daemon to try again: %v", err)
		if err := ebpf.RemoveFilters(); err != nil { // nothing would update their rules
			return fmt.Errorf("remove the programs of an earlier start: %w", err)
		}
		return nil
	}
	view, err := a.newView(ctx)
	if err != nil {
		filter.Close()
		return err
	}
	a.filter, a.view = filter, view
	return nil
}

// reportNotEnforced sets the warning, and records one Event per policy, if policies cannot be
// enforced.
func (a *Agent) reportNotEnforced(policies []*networkingv1.NetworkPolicy, recorder events.EventRecorder) {
	warning := ""
	if a.why != "" && len(policies) > 0 {
		warning = "NetworkPolicies are not enforced on this node: " + a.why
	}
	a.warning.Store(&warning)
	if warning == "" {
		return
	}
	reported := map[types.UID]bool{}
	for _, p := range policies {
		if !a.reported[p.UID] {
			recorder.Eventf(p, nil, corev1.EventTypeWarning, "NotEnforced", "Enforce", "not enforced for pods on node %s: %s", a.cfg.NodeName, a.why)
		}
		reported[p.UID] = true
	}
	a.reported = reported
}

func (a *Agent) wake() {
	a.trigger.Fire()
}

func (a *Agent) wakeBy(informer cache.SharedIndexInformer) error {
	if _, err := informer.AddEventHandler(kube.OnChange(a.wake)); err != nil {
		return fmt.Errorf("watch objects for policies: %w", err)
	}
	return nil
}
