package scaler

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"reflect"
	"slices"
	"time"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	policyv1 "k8s.io/api/policy/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/informers"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/tools/cache"
	"k8s.io/client-go/tools/record"

	"github.com/mootkube/moot/gossip/wake"
	"github.com/mootkube/moot/sched/autoscale"
	"github.com/mootkube/moot/sched/kube"
	"github.com/mootkube/moot/sched/nodes"
)

const (
	// scalerPeriod is how often the provider is polled, and scalerBusyPeriod how often while a node
	// is being removed. scalerDelay is the minimum time between two passes.
	scalerPeriod, scalerBusyPeriod, scalerDelay = 10 * time.Second, time.Second, time.Second
	// A group whose machines fail gets no new ones for backoffFirst. The backoff doubles with each
	// failure, up to backoffMax.
	backoffFirst, backoffMax = time.Minute, 30 * time.Minute
	// drainFor is how long the pods of a node may take to leave it.
	drainFor = 10 * time.Minute
	// deleteAgain is the delay before the deletion of a machine that still exists is requested
	// again. deleteFailed is that delay after an error. Every request may shrink the group.
	deleteAgain, deleteFailed = 5 * time.Minute, time.Minute
)

// scaler adds and removes machines of one provider. Its only state is timers, which the next leader
// restarts.
type scaler struct {
	cfg      *Config
	log      *slog.Logger
	client   kubernetes.Interface
	events   record.EventRecorder
	secret   *corev1.Secret // Events about the provider are recorded on it
	provider *autoscale.Provider
	pods     *autoscale.Simulator
	read     informers.SharedInformerFactory
	wake     wake.Signal

	idle      autoscale.Idle
	backoffs  map[string]backoff   // by group
	complete  map[string]time.Time // by group: when all its machines were last seen to be nodes
	unjoined  map[string]time.Time // when a machine without a node, or an order without machines, was first seen
	removing  map[string]time.Time // by node: when its removal began
	deletes   map[string]deletion  // by machine
	explained map[types.UID]string // the last Event message, by pod
	status    Status
	shown     bool // status was published; until then the previous leader's is visible
}

// backoff is a period in which a group gets no new machines.
type backoff struct {
	why   string
	until time.Time
	pause time.Duration
	nodes int // the group's size when it began
}

// deletion is the result of a request to delete a machine.
type deletion struct {
	err   error
	until time.Time // the request is not repeated before this time
}

// startScaler starts a scaler for the provider in a Secret, and returns a function that stops it.
func startScaler(ctx context.Context, cfg *Config, client kubernetes.Interface, events record.EventRecorder, secret *corev1.Secret) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	s := newScaler(cfg, client, events, secret)
	done := make(chan struct{})
	go func() {
		defer close(done)
		if err := s.run(ctx); err != nil && ctx.Err() == nil {
			s.fail(ctx, err)
		}
	}()
	return func() { cancel(); <-done }
}

func newScaler(cfg *Config, client kubernetes.Interface, events record.EventRecorder, secret *corev1.Secret) *scaler {
	return &scaler{
		cfg: cfg, log: cfg.Log, client: client, events: events, secret: secret, wake: wake.New(),
		backoffs: map[string]backoff{}, complete: map[string]time.Time{}, unjoined: map[string]time.Time{}, removing: map[string]time.Time{}, deletes: map[string]deletion{}, explained: map[types.UID]string{},
	}
}

// run reconciles until ctx ends. An error means that the Secret is unusable.
func (s *scaler) run(ctx context.Context) error {
	settings, err := autoscale.ReadSettings(s.secret.Data)
	s.status.Provider = settings.Address
	if err != nil {
		return fmt.Errorf("read Secret %s/%s: %w", s.secret.Namespace, s.secret.Name, err)
	}
	if s.provider, err = autoscale.NewProvider(settings); err != nil {
		return err
	}
	defer func() { _ = s.provider.Close() }() // fails only if already closed
	ctx, cancel := context.WithCancel(ctx)
	s.read = informers.NewSharedInformerFactory(s.client, 0)
	defer s.read.Shutdown()
	defer cancel()
	if err := s.watch(ctx); err != nil {
		return err
	}
	for {
		timer := time.NewTimer(s.reconcile(ctx, time.Now()))
		select {
		case <-ctx.Done():
			timer.Stop()
			return nil
		case <-time.After(scalerDelay):
		}
		select {
		case <-ctx.Done():
			timer.Stop()
			return nil
		case <-timer.C:
		case <-s.wake:
		}
		timer.Stop()
	}
}

// watch starts the informers, which run until ctx ends, and waits for them to sync. An
// unschedulable pod wakes the scaler.
func (s *scaler) watch(ctx context.Context) (err error) {
	if s.pods, err = autoscale.NewSimulator(ctx, s.client, s.read); err != nil {
		return err
	}
	waits := func(obj any) {
		if pod, ok := obj.(*corev1.Pod); ok && autoscale.Waiting(pod) {
			s.wake.Fire()
		}
	}
	if _, err := s.read.Core().V1().Pods().Informer().AddEventHandler(cache.ResourceEventHandlerFuncs{
		AddFunc: waits, UpdateFunc: func(_, obj any) { waits(obj) },
	}); err != nil {
		return fmt.Errorf("watch pods: %w", err)
	}
	// Register these informers so that the factory starts them.
	s.read.Core().V1().Nodes().Informer()
	s.read.Core().V1().PersistentVolumes().Informer()
	s.read.Apps().V1().DaemonSets().Informer()
	s.read.Policy().V1().PodDisruptionBudgets().Informer()
	s.read.StartWithContext(ctx)
	for _, synced := range s.read.WaitForCacheSync(ctx.Done()) {
		if !synced {
			return ctx.Err()
		}
	}
	return nil
}

// reconcile does one pass and returns the delay until the next one.
func (s *scaler) reconcile(ctx context.Context, now time.Time) time.Duration {
	c := autoscale.Cluster{
		Nodes:      kube.List[*corev1.Node](s.read.Core().V1().Nodes().Informer()),
		Pods:       kube.List[*corev1.Pod](s.read.Core().V1().Pods().Informer()),
		DaemonSets: kube.List[*appsv1.DaemonSet](s.read.Apps().V1().DaemonSets().Informer()),
		Budgets:    kube.List[*policyv1.PodDisruptionBudget](s.read.Policy().V1().PodDisruptionBudgets().Informer()),
		Volumes:    kube.List[*corev1.PersistentVolume](s.read.Core().V1().PersistentVolumes().Informer()),
	}
	slices.SortFunc(c.Nodes, func(a, b *corev1.Node) int {
		return cmp.Or(a.CreationTimestamp.Compare(b.CreationTimestamp.Time), cmp.Compare(a.Name, b.Name))
	})
	var err error
	if c.Groups, err = s.provider.Groups(ctx, c.Nodes); err != nil {
		if ctx.Err() == nil {
			s.fail(ctx, err)
		}
		return scalerPeriod
	}
	s.markDeleting(now, &c)
	status := Status{Provider: s.status.Provider}
	quiet := true // no machine is starting
	unjoined := s.unjoined
	s.unjoined = map[string]time.Time{}
	for i := range c.Groups {
		g := &c.Groups[i]
		note := s.reclaim(ctx, now, &c, g, unjoined)
		line := GroupStatus{Name: g.ID, Min: g.Min, Max: g.Max, Nodes: len(g.Nodes), Coming: c.Coming(g), Note: note}
		if b, ok := s.backoffs[g.ID]; ok && now.Before(b.until) {
			g.Closed, line.Closed, line.Until = b.why, b.why, b.until
		} else if len(g.Nodes) > b.nodes { // it works again
			delete(s.backoffs, g.ID)
		}
		quiet = quiet && line.Coming == 0
		status.Groups = append(status.Groups, line)
	}
	busy := s.removeNodes(ctx, now, &c, &status)
	order, refused := autoscale.Grow(ctx, s.pods, c, now)
	status.Waiting = len(refused)
	s.explain(refused)
	switch {
	case order.Count > 0:
		s.order(ctx, now, &c, order)
		quiet = false
	case quiet && !busy:
		busy = s.shrink(ctx, now, c, &status)
	}
	if !quiet {
		s.idle = nil // idle times restart when the new machines have joined
	}
	s.publish(ctx, status)
	if busy {
		return scalerBusyPeriod
	}
	return scalerPeriod
}

// order asks the provider to start machines.
func (s *scaler) order(ctx context.Context, now time.Time, c *autoscale.Cluster, order autoscale.Order) {
	if err := s.provider.Order(ctx, order.Group, order.Count); err != nil {
		i := slices.IndexFunc(c.Groups, func(g autoscale.Group) bool { return g.ID == order.Group })
		s.backOff(now, &c.Groups[i], err.Error())
		return
	}
	s.log.Info("ordered machines for pods that found no node", "group", order.Group, "machines", order.Count, "pods", len(order.Pods))
	for _, pod := range order.Pods {
		s.events.Eventf(pod, corev1.EventTypeNormal, "TriggeredScaleUp", "%d more in the group %s of machines: no node has room for the pod", order.Count, order.Group)
	}
}

// backOff keeps a group from getting machines for a while.
func (s *scaler) backOff(now time.Time, g *autoscale.Group, why string) {
	b := s.backoffs[g.ID]
	if now.Before(b.until) {
		return
	}
	if now.Sub(b.until) > backoffMax { // the last failure is too old to be related
		b.pause = backoffFirst / 2
	}
	b.why, b.pause, b.nodes = why, min(2*b.pause, backoffMax), len(g.Nodes)
	b.until = now.Add(b.pause)
	s.backoffs[g.ID] = b
	s.log.Warn("backing off from a failing machine group", "group", g.ID, "pause", b.pause, "err", why)
	s.events.Eventf(s.secret, corev1.EventTypeWarning, "ScaleUpFailed", "Group %s gets no machines for %s: %s", g.ID, b.pause, why)
}

// delete asks the provider to delete a machine. It does not repeat a recent request, which could
// shrink the group by another machine.
func (s *scaler) delete(now time.Time, g *autoscale.Group, machine *autoscale.Instance, call func() error) error {
	if d, requested := s.deletes[machine.ID]; requested {
		return d.err
	}
	if err := call(); err != nil {
		s.deletes[machine.ID] = deletion{err: err, until: now.Add(deleteFailed)}
		return err
	}
	s.deletes[machine.ID] = deletion{until: now.Add(deleteAgain)}
	machine.Deleting = true
	g.Target--
	return nil
}

// markDeleting marks the machines whose deletion was requested but that the provider still lists as
// running. It forgets all other requests, because a new machine may reuse an ID.
func (s *scaler) markDeleting(now time.Time, c *autoscale.Cluster) {
	before := s.deletes
	s.deletes = map[string]deletion{}
	for _, g := range c.Groups {
		for i := range g.Instances {
			m := &g.Instances[i]
			if d, requested := before[m.ID]; requested && !m.Deleting && now.Before(d.until) {
				s.deletes[m.ID], m.Deleting = d, d.err == nil
			}
		}
	}
}

// reclaim deletes machines that do not become nodes, and cancels orders that yield no machines. It
// returns a note if it cannot. before is the previous pass's s.unjoined.
func (s *scaler) reclaim(ctx context.Context, now time.Time, c *autoscale.Cluster, g *autoscale.Group, before map[string]time.Time) (note string) {
	late := func(key string) bool {
		since, ok := before[key]
		if !ok {
			since = now
		}
		s.unjoined[key] = since
		return now.Sub(since) >= g.Options.Provision
	}
	// A new order restarts the timer, because the provider does not say which order failed.
	order := fmt.Sprintf("%d in %s", g.Target, g.ID)
	if count := g.Target - max(len(g.Instances), len(g.Nodes)); count > 0 && late(order) {
		s.backOff(now, g, fmt.Sprintf("%d machines did not start within %s", count, g.Options.Provision))
		if err := s.provider.Cancel(ctx, g.ID, count); err != nil {
			note = err.Error()
		} else {
			g.Target -= count
			delete(s.unjoined, order) // otherwise a slow provider would be asked to cancel again
		}
	}
	unmatched := c.Unmatched(g)
	if len(unmatched) == 0 && c.Coming(g) == 0 {
		s.complete[g.ID] = now
	}
	unmatchedNode := c.UnmatchedNode(s.complete[g.ID]) // older Nodes cannot be these machines
	for _, machine := range unmatched {
		tooLate := late(machine.ID)
		switch {
		case machine.Error != "" && machine.Creating: // it cannot have joined
		case machine.Error == "" && !tooLate:
			continue
		case unmatchedNode != "":
			note = fmt.Sprintf("machine %s matches no node. It is kept because it may be node %s, which has no provider ID: start that node with --kubelet-arg=provider-id=ID", machine.ID, unmatchedNode)
			continue
		case !s.allMembersPresent(c.Nodes):
			note = fmt.Sprintf("machine %s matches no node. It is kept while members or their Nodes are missing, because it may be one of them", machine.ID)
			continue
		}
		s.backOff(now, g, fmt.Sprintf("machine %s: %s", machine.ID, cmp.Or(machine.Error, fmt.Sprintf("it did not join within %s", g.Options.Provision))))
		if err := s.delete(now, g, machine, func() error { return s.provider.DeleteInstance(ctx, g.ID, machine.ID) }); err != nil {
			note = err.Error()
		}
	}
	return note
}

// alive reports whether a member answers.
func (s *scaler) alive(name string) bool {
	return s.cfg.Nodes == nil || slices.ContainsFunc(s.cfg.Nodes(), func(m nodes.Health) bool { return m.Name == name && m.State == nodes.Alive })
}

// allMembersPresent reports whether all members are alive and have a Node.
func (s *scaler) allMembersPresent(registered []*corev1.Node) bool {
	return s.cfg.Nodes == nil || !slices.ContainsFunc(s.cfg.Nodes(), func(m nodes.Health) bool {
		return m.State != nodes.Left &&
			(m.State != nodes.Alive || !slices.ContainsFunc(registered, func(n *corev1.Node) bool { return n.Name == m.Name }))
	})
}

// explain records one Event with the reason on each pod that a new machine would not help.
func (s *scaler) explain(refused []autoscale.Refusal) {
	explained := map[types.UID]string{}
	for _, r := range refused {
		if explained[r.Pod.UID] = r.Why; s.explained[r.Pod.UID] != r.Why {
			s.events.Eventf(r.Pod, corev1.EventTypeNormal, "NotTriggerScaleUp", "No new machine would help. %s", r.Why)
		}
	}
	s.explained = explained
}

// fail reports that the scaler cannot work at the moment.
func (s *scaler) fail(ctx context.Context, err error) {
	if s.status.Error != err.Error() {
		s.log.Warn("node autoscaling does not work", "provider", s.status.Provider, "err", err)
		s.events.Event(s.secret, corev1.EventTypeWarning, "ProviderFailed", err.Error())
	}
	status := s.status
	status.Error = err.Error()
	s.publish(ctx, status)
}

// publish writes the status if it has changed.
func (s *scaler) publish(ctx context.Context, status Status) {
	if s.shown && reflect.DeepEqual(status, s.status) {
		return
	}
	if err := writeScaling(ctx, s.client, status); err != nil {
		if ctx.Err() == nil {
			s.log.Warn("cannot write the autoscaling status; moot status shows an old one", "err", err)
		}
		return
	}
	s.status, s.shown = status, true
}
