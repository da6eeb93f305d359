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
	"k8s.io/client-go/tools/clientcmd"
	"k8s.io/client-go/tools/events"

	"github.com/mootkube/moot/ebpf"
)

const (
	settle = 50 * time.Millisecond // changes within this time are handled as one
	retry  = time.Second           // after something could not be applied
	renew  = 30 * time.Second      // the programs are put back at least this often
)

// Config is what an agent is told.
type Config struct {
	NodeName   string
	Kubeconfig string // of a client that may read pods, and record Events
	Socket     string // where the pod network plugin asks
	Pins       string // of the eBPF programs that serve Services
	// Unsupported waits until it is known what serves Services, and says why policies cannot
	// hold with it, if so.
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

// Agent has policies hold for the pods of one node.
type Agent struct {
	cfg     Config
	client  kubernetes.Interface
	trigger chan struct{}
	asked   chan question
	warning atomic.Pointer[string]
	failure atomic.Pointer[string] // of the last step

	// The rest is the loop's.
	why     string // policies cannot hold
	told    map[types.UID]bool
	filter  *ebpf.Filter // nil before there is a policy
	view    *view
	numbers *numbers
	pending []question
	local   map[types.UID]attachment // pods of this node
	renewed time.Time
}

// New returns an agent. It starts nothing.
func New(cfg Config) (*Agent, error) {
	if err := cfg.validate(); err != nil {
		return nil, err
	}
	rest, err := clientcmd.BuildConfigFromFlags("", cfg.Kubeconfig)
	if err != nil {
		return nil, fmt.Errorf("read policy kubeconfig: %w", err)
	}
	rest.ContentType = "application/vnd.kubernetes.protobuf"
	rest.AcceptContentTypes = rest.ContentType + ",application/json"
	client, err := kubernetes.NewForConfig(rest)
	if err != nil {
		return nil, fmt.Errorf("build policy client: %w", err)
	}
	return &Agent{
		cfg: cfg, client: client, trigger: make(chan struct{}, 1), asked: make(chan question),
		told: map[types.UID]bool{}, numbers: newNumbers(), local: map[types.UID]attachment{},
	}, nil
}

// Warning says that there are policies and why they do not hold here; else it is empty.
func (a *Agent) Warning() string {
	if w := a.warning.Load(); w != nil {
		return *w
	}
	return ""
}

// Run keeps policies until ctx ends, and then returns nil. What holds goes on to.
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
		if err := ebpf.RemoveFilters(); err != nil { // of a process before
			a.cfg.Log.Warn("NetworkPolicies that are gone may still hold for some pods", "err", err)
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
	told, changed := "", false
	for {
		select {
		case <-ctx.Done():
			return nil
		case q := <-a.asked: // a pod waits for it
			a.pending = append(a.pending, q)
			a.takeWaiting()
		case <-a.trigger:
			if !changed { // a steady stream of changes must not put it off for ever
				timer.Reset(settle)
			}
			changed = true
			continue
		case <-timer.C:
			changed = false
		}
		if err := a.step(ctx, policies.Lister(), recorder); err != nil && ctx.Err() == nil {
			if told != err.Error() {
				a.cfg.Log.Error("NetworkPolicies do not all hold, trying again", "err", err)
			}
			told = err.Error()
			timer.Reset(retry)
		} else {
			told = ""
			if !changed {
				timer.Reset(renew)
			}
		}
		failure := told // who asks reads it while the loop goes on
		a.failure.Store(&failure)
	}
}

// takeWaiting takes all questions that are there, for one step to answer.
func (a *Agent) takeWaiting() {
	for {
		select {
		case q := <-a.asked:
			a.pending = append(a.pending, q)
		default:
			return
		}
	}
}

// step has everything hold that is known by now, and answers whom it can.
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
	a.tell(policies, recorder)
	restricted := map[string]bool{}
	for _, p := range policies {
		restricted[p.Namespace] = true
	}
	a.release(func(q question) bool { return a.filter == nil || !restricted[q.pod.Namespace] })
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
	a.release(func(q question) bool {
		device, is := deviceOf(q.pod.Interface)
		return is && a.filter.Enforced(device)
	})
	return err
}

// begin starts what only clusters with policies need.
func (a *Agent) begin(ctx context.Context) error {
	filter, err := ebpf.OpenFilter(a.cfg.Pins)
	if err != nil {
		a.why = fmt.Sprintf("the kernel does not take the eBPF programs for them, restart the daemon to try again: %v", err)
		if err := ebpf.RemoveFilters(); err != nil { // nobody would change what they hold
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

// tell records on each policy, once, that it does not hold here.
func (a *Agent) tell(policies []*networkingv1.NetworkPolicy, recorder events.EventRecorder) {
	warning := ""
	if a.why != "" && len(policies) > 0 {
		warning = "NetworkPolicies do not hold on this node: " + a.why
	}
	a.warning.Store(&warning)
	if warning == "" {
		return
	}
	told := map[types.UID]bool{}
	for _, p := range policies {
		if !a.told[p.UID] {
			recorder.Eventf(p, nil, corev1.EventTypeWarning, "NotEnforced", "Enforce", "does not hold for pods on node %s: %s", a.cfg.NodeName, a.why)
		}
		told[p.UID] = true
	}
	a.told = told
}

func (a *Agent) wake() {
	select {
	case a.trigger <- struct{}{}:
	default: // one is waiting already
	}
}

func (a *Agent) wakeBy(informer cache.SharedIndexInformer) error {
	if _, err := informer.AddEventHandler(cache.ResourceEventHandlerFuncs{
		AddFunc: func(any) { a.wake() }, UpdateFunc: func(any, any) { a.wake() }, DeleteFunc: func(any) { a.wake() },
	}); err != nil {
		return fmt.Errorf("watch what policies go by: %w", err)
	}
	return nil
}
