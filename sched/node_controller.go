package sched

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"time"

	"golang.org/x/time/rate"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/kubernetes/scheme"
	typedcorev1 "k8s.io/client-go/kubernetes/typed/core/v1"
	"k8s.io/client-go/tools/record"
)

const (
	// resyncPeriod is the longest time between two reconcile passes.
	resyncPeriod = 30 * time.Second
	// reconcileDelay combines a burst of changes into one pass.
	reconcileDelay = 20 * time.Millisecond
	// A Lease is checked leaseChecksPerGrace times per [Config.NodeGrace]. The leader renews it
	// after leaseIdleChecks checks without a renewal.
	leaseChecksPerGrace, leaseIdleChecks = 6, 3
	// busyRetry is the delay until the next pass when jobs were left over.
	busyRetry = 250 * time.Millisecond
)

// nodeController carries out the decisions of [judge]. Each pass reads the members, Nodes and pods,
// and updates the objects. It has no state that the next leader needs.
type nodeController struct {
	cfg     *Config
	log     *slog.Logger
	client  kubernetes.Interface
	view    *view
	work    *work
	leases  sync.Map // node → idleLease
	wake    chan struct{}
	limiter *rate.Limiter // limits the rate of pod replacements
	events  record.EventRecorder
	// kubeletGrace is how long a member may be without a kubelet.
	kubeletGrace time.Duration

	report      Report
	since       map[string]NodeReport // the last report line, by node name
	kubeletDown map[string]time.Time  // when the kubelet went down, by node name
	starting    map[string]startup    // by node name
	fencedSince map[string]time.Time  // when a live member was fenced, by node name
	primary     bool                  // partition policies are enforced, and this side is primary
	// warned has the warnings of this pass, warnedBefore those of the previous pass.
	warned, warnedBefore map[warning]bool
	// stranded records for each stranded claim whether the pod's controller would recreate it.
	stranded      map[strandedClaim]bool
	strandedLines []string // for the report of this pass
	// leftovers records, by member name, when each object of a departed member was first seen.
	leftovers map[string]map[types.UID]time.Time
}

// startup is the period in which a node is back but not healthy yet.
type startup struct{ since, seen time.Time }

// runNodeController runs until ctx ends. changed signals a change of the members.
func (t *term) runNodeController(ctx context.Context, client kubernetes.Interface, changed <-chan struct{}) error {
	_, taken, err := t.cfg.controllerOptions("")
	if err != nil {
		return err
	}
	events := record.NewBroadcaster(record.WithContext(ctx))
	defer events.Shutdown()
	nc := newNodeController(t.cfg, client, taken.kubeletGrace, events.NewRecorder(scheme.Scheme, corev1.EventSource{Component: "moot"}))
	defer nc.work.wait()
	if nc.view, err = newView(client, nc.trigger); err != nil {
		return err
	}
	policies, err := t.newPolicies(client, nc.view)
	if err != nil {
		return err
	}
	var running sync.WaitGroup
	defer running.Wait()
	if taken.evicts {
		evictor, err := newEvictor(ctx, client, t.cfg.Component != nil)
		if err != nil {
			return err
		}
		running.Go(func() { evictor.run(ctx) })
	}
	events.StartRecordingToSink(&typedcorev1.EventSinkImpl{Interface: client.CoreV1().Events("")})
	running.Go(func() { nc.view.run(ctx) })
	running.Go(func() { policies.run(ctx) })
	running.Go(func() { runRebalancer(ctx, t.cfg, client, nc.view, nc.events) })
	return nc.run(ctx, changed)
}

func newNodeController(cfg *Config, client kubernetes.Interface, kubeletGrace time.Duration, events record.EventRecorder) *nodeController {
	nc := &nodeController{
		cfg: cfg, log: cfg.Log, client: client, wake: make(chan struct{}, 1), events: events, kubeletGrace: kubeletGrace,
		limiter: rate.NewLimiter(replacesPerSecond, replacesBurst),
		since:   map[string]NodeReport{}, kubeletDown: map[string]time.Time{}, starting: map[string]startup{}, leftovers: map[string]map[types.UID]time.Time{},
		report: Report{Term: cfg.Term, Since: time.Now()},
	}
	nc.work = newWork(nc.trigger)
	return nc
}

// run reconciles after every change, until ctx ends.
func (nc *nodeController) run(ctx context.Context, changed <-chan struct{}) error {
	if !nc.view.awaitSync(ctx) {
		return ctx.Err()
	}
	for {
		next := nc.reconcile(ctx, time.Now())
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(reconcileDelay):
		}
		timer := time.NewTimer(next)
		select {
		case <-ctx.Done():
			timer.Stop()
			return ctx.Err()
		case <-changed:
		case <-nc.wake:
		case <-timer.C:
		}
		timer.Stop()
	}
}

// trigger requests a pass. Pending requests are merged.
func (nc *nodeController) trigger() {
	select {
	case nc.wake <- struct{}{}:
	default:
	}
}

// reconcile does one pass and returns the delay until the next one.
func (nc *nodeController) reconcile(ctx context.Context, now time.Time) time.Duration {
	members := slices.Clone(nc.cfg.Nodes())
	nc.noteKubelets(now, members)
	nodes, released := map[string]*corev1.Node{}, map[string]bool{}
	for _, m := range members {
		// An error means that the Node does not exist yet, or no longer.
		if node, err := nc.view.nodes.Get(m.Name); err == nil {
			nodes[m.Name], released[m.Name] = node, isReleased(node)
		}
	}
	judged := judge(now, nc.rules(), arrived(members, nodes), released)
	for _, m := range members {
		if _, ok := judged[m.Name]; !ok {
			judged[m.Name] = judgement{verdict: VerdictExpect}
		}
	}
	nc.work.begin(now)
	nc.warned, nc.warnedBefore, nc.strandedLines = map[warning]bool{}, nc.warned, nil
	nc.judgeOncePods(now, judged)
	for _, m := range members {
		nc.reconcileMember(ctx, now, m, judged[m.Name], nodes[m.Name])
	}
	lost := map[string]lostPods{}
	var replace []lostPod
	for name, j := range judged {
		if (j.lost || !j.once.lost.IsZero()) && nodes[name] != nil {
			lost[name] = classifyLostPods(nc.view.podsOf(byNode, name), j)
			replace = append(replace, nc.markOutOfService(ctx, now, nodes[name], j, lost[name].replace)...)
		}
	}
	nc.reconcileVolumes(ctx, judged)
	dates := []time.Time{nc.replace(ctx, now, replace, judged)}
	for _, j := range judged {
		dates = append(dates, j.until)
	}
	for _, s := range nc.starting {
		if end := s.since.Add(nc.cfg.StartupGrace); end.After(now) {
			dates = append(dates, end)
		}
	}
	next := min(resyncPeriod, nc.work.end())
	for _, at := range dates {
		if !at.IsZero() {
			// Never before the deadline: the judgement changes only then.
			next = min(next, max(at.Sub(now), busyRetry))
		}
	}
	nc.publish(now, members, judged, lost)
	return next
}

func (nc *nodeController) rules() rules {
	r := rules{
		evictionDelay: nc.cfg.EvictionDelay, massFailureWindow: nc.cfg.MassFailureWindow, startupGrace: nc.cfg.StartupGrace, kubeletGrace: nc.kubeletGrace,
		wakeGrace: nc.cfg.WakeGrace,
	}
	if nc.cfg.Awake != nil {
		r.woke = nc.cfg.Awake()
	}
	return r
}

// noteKubelets sets kubeletDownSince in members.
func (nc *nodeController) noteKubelets(now time.Time, members []NodeHealth) {
	before := nc.kubeletDown
	nc.kubeletDown = map[string]time.Time{}
	for i, m := range members {
		if !m.KubeletDown {
			continue
		}
		since, known := before[m.Name]
		if !known {
			since = now
		}
		nc.kubeletDown[m.Name], members[i].kubeletDownSince = since, since
	}
}

// arrived drops members that have joined but never started. They have no Node and no pods, and must
// not count as lost.
func arrived(members []NodeHealth, nodes map[string]*corev1.Node) []NodeHealth {
	return slices.DeleteFunc(slices.Clone(members), func(m NodeHealth) bool {
		return m.State == NodeDead && m.Unheard && nodes[m.Name] == nil
	})
}

// reconcileMember queues the jobs for one member: first for its Node, then for its pods.
func (nc *nodeController) reconcileMember(ctx context.Context, now time.Time, m NodeHealth, j judgement, node *corev1.Node) {
	if j.verdict == VerdictRemove {
		nc.remove(ctx, now, m, node)
		return
	}
	delete(nc.leftovers, m.Name)
	if node == nil {
		return
	}
	nc.markNode(ctx, now, m, j, node)
	if j.verdict == VerdictKeep && !j.once.fenced {
		nc.returnToService(ctx, node)
	}
	if j.once.enforced && !j.lost {
		nc.warnNotReady(node)
	}
	if !j.lost && j.verdict != VerdictAbandon && m.Name != nc.cfg.Node {
		nc.renewLease(ctx, node)
	}
	switch {
	case j.unready:
		for _, pod := range nc.view.podsOf(byNode, m.Name) {
			nc.patchPod(ctx, pod, "mark pod as not ready", markPodUnready(pod, m.StartTime))
		}
	case j.verdict == VerdictKeep:
		for _, pod := range nc.view.podsOf(byMarkedUnready, m.Name) {
			nc.patchPod(ctx, pod, "mark pod as ready again", restorePod(pod, m.StartTime))
		}
	}
}

// markNode updates the Node's Ready condition, and the taint that makes its pods wait.
func (nc *nodeController) markNode(ctx context.Context, now time.Time, m NodeHealth, j judgement, node *corev1.Node) {
	away := false
	switch j.verdict {
	case VerdictSuspect:
		return
	case VerdictAbandon:
		if !j.lost {
			return
		}
	case VerdictMassFailure, VerdictExpect, VerdictWait:
		away = true
	case VerdictKeep:
		away = nc.awaitStart(now, node)
	}
	if away && !hasAwayTaint(node) {
		// Taint first: without it, all pods are evicted from a node that is not ready.
		nc.patchNode(ctx, node, "taint node", taintNode(node, true))
		return
	}
	switch {
	case j.verdict == VerdictAbandon:
		nc.patchNode(ctx, node, "mark node as lost", markNodeUnknown(node, reasonNoKubelet, messageNoKubelet, now), "status")
	case j.lost:
		nc.patchNode(ctx, node, "mark node as lost", markNodeDead(node, m.StartTime, now), "status")
	case j.verdict == VerdictKeep:
		nc.patchNode(ctx, node, "mark node as back", unmarkNodeDead(node, m.StartTime, now), "status")
	}
	if !away {
		nc.patchNode(ctx, node, "untaint node", taintNode(node, false))
	}
}

// awaitStart reports whether the pods of a node that is back should wait for it to become healthy.
// A flapping node gets no more time than others.
func (nc *nodeController) awaitStart(now time.Time, node *corev1.Node) bool {
	if !isStarting(node) {
		delete(nc.starting, node.Name)
		return false
	}
	s := nc.starting[node.Name]
	if now.Sub(s.seen) > nc.cfg.StartupGrace {
		s.since = now
	}
	s.seen = now
	nc.starting[node.Name] = s
	return now.Sub(s.since) < nc.cfg.StartupGrace
}
