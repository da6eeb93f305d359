package nodes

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
	"k8s.io/client-go/tools/record"

	"github.com/mootkube/moot/gossip/wake"
	"github.com/mootkube/moot/sched/partition"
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

// reconciler carries out the decisions of [judge]. Each pass reads the members, Nodes and pods,
// and updates the objects. It has no state that the next leader needs.
type reconciler struct {
	cfg     *Config
	log     *slog.Logger
	client  kubernetes.Interface
	view    *view
	work    *work
	leases  sync.Map // node → idleLease
	wake    wake.Signal
	limiter *rate.Limiter // limits the rate of pod replacements
	events  record.EventRecorder
	// kubeletGrace is how long a member may be without a kubelet.
	kubeletGrace time.Duration

	report   Report
	since    map[string]NodeReport // the last report line, by node name
	starting map[string]startup    // by node name
	// When this tenure first saw each of these states of a node, by node name.
	kubeletDown, notReady, shuttingDown, fenced firstSeen[string]
	returned                                    firstSeen[types.UID] // originals whose node is back
	ending, withdrawn                           firstSeen[types.UID] // ending substitutes, and those among them that are not ready
	caughtUp                                    time.Time            // when all members that have returned know the endpoints
	primary                                     bool                 // partition policies are enforced, and this side is primary
	primarySince                                time.Time            // since when this side may delete pods; zero if it may not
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

// Run reacts to the state of the members until ctx ends. changed signals a change of that state.
func Run(ctx context.Context, cfg *Config, clients Clients, taken TakenOver, changed <-chan struct{}) (err error) {
	client := clients.Leader
	nc := newReconciler(cfg, client, taken.KubeletGrace, clients.Events)
	defer nc.work.wait()
	if nc.view, err = newView(client, nc.trigger); err != nil {
		return err
	}
	policies, err := newPolicies(cfg, clients, nc.view)
	if err != nil {
		return err
	}
	var running sync.WaitGroup
	defer running.Wait()
	running.Go(func() { nc.view.run(ctx) })
	running.Go(func() { policies.run(ctx) })
	running.Go(func() { runRebalancer(ctx, cfg, client, nc.view, nc.events) })
	return nc.run(ctx, changed)
}

func newReconciler(cfg *Config, client kubernetes.Interface, kubeletGrace time.Duration, events record.EventRecorder) *reconciler {
	nc := &reconciler{
		cfg: cfg, log: cfg.Log, client: client, wake: wake.New(), events: events, kubeletGrace: kubeletGrace,
		limiter: rate.NewLimiter(replacesPerSecond, replacesBurst),
		since:   map[string]NodeReport{}, starting: map[string]startup{}, leftovers: map[string]map[types.UID]time.Time{},
		report: Report{Tenure: cfg.Tenure, Since: time.Now()},
	}
	nc.work = newWork(nc.trigger)
	return nc
}

// run reconciles after every change, until ctx ends.
func (nc *reconciler) run(ctx context.Context, changed <-chan struct{}) error {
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
func (nc *reconciler) trigger() {
	nc.wake.Fire()
}

// reconcile does one pass and returns the delay until the next one.
func (nc *reconciler) reconcile(ctx context.Context, now time.Time) time.Duration {
	members := slices.Clone(nc.cfg.Nodes())
	nodes, confirmed := map[string]*corev1.Node{}, map[string]bool{}
	for _, m := range members {
		// An error means that the Node does not exist yet, or no longer.
		if node, err := nc.view.nodes.Get(m.Name); err == nil {
			nodes[m.Name], confirmed[m.Name] = node, isConfirmedDead(node)
		}
	}
	nc.noteStates(now, members, nodes)
	side := nc.noteSide(now)
	rules := nc.rules()
	judged := judge(now, rules, arrived(members, nodes), confirmed)
	for _, m := range members {
		if _, ok := judged[m.Name]; !ok {
			judged[m.Name] = judgement{verdict: VerdictExpect}
		}
	}
	nc.work.begin(now)
	nc.warned, nc.warnedBefore, nc.strandedLines = map[warning]bool{}, nc.warned, nil
	nc.judgeOncePods(now, side, judged)
	for _, m := range members {
		nc.reconcileMember(ctx, now, m, judged, nodes[m.Name])
	}
	lost := map[string][]lostPod{}
	var replace []lostPod
	for name, j := range judged {
		if (j.lost || !j.silent.IsZero() || !j.once.lost.IsZero()) && nodes[name] != nil {
			lost[name] = nc.lostPods(rules, name, j)
			replace = append(replace, nc.markOutOfService(ctx, now, nodes[name], j, lost[name])...)
		}
	}
	nc.reconcileSubstitutes(ctx, now, judged)
	nc.endSubstitutes(ctx, now, members, judged)
	nc.reconcileVolumes(ctx, judged, lost)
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

func (nc *reconciler) rules() rules {
	r := rules{
		evictionDelay: nc.cfg.EvictionDelay, stallGrace: nc.cfg.StallGrace, startupGrace: nc.cfg.StartupGrace, kubeletGrace: nc.kubeletGrace,
		wakeGrace: nc.cfg.WakeGrace, primarySince: nc.primarySince,
	}
	if nc.cfg.Awake != nil {
		r.woke = nc.cfg.Awake()
	}
	return r
}

// noteStates sets the times in members that this tenure measures itself.
func (nc *reconciler) noteStates(now time.Time, members []Health, nodes map[string]*corev1.Node) {
	for _, seen := range []*firstSeen[string]{&nc.kubeletDown, &nc.notReady, &nc.shuttingDown} {
		seen.nextPass()
	}
	for i, m := range members {
		node := nodes[m.Name]
		if m.KubeletDown {
			members[i].kubeletDownSince = nc.kubeletDown.since(m.Name, now)
		}
		if node != nil && nodeReady(node).Status == corev1.ConditionFalse && !hasAwayTaint(node) {
			members[i].notReadySince = nc.notReady.since(m.Name, now)
		}
		if node != nil && isShuttingDown(node) {
			members[i].shutdownSince = nc.shuttingDown.since(m.Name, now)
		}
	}
}

// firstSeen records since when every pass has seen each key. The zero value is ready after the
// first call of nextPass.
type firstSeen[K comparable] struct{ current, previous map[K]time.Time }

func (f *firstSeen[K]) nextPass() { f.previous, f.current = f.current, map[K]time.Time{} }

func (f *firstSeen[K]) since(key K, now time.Time) time.Time {
	since, known := f.previous[key]
	if !known {
		since = now
	}
	f.current[key] = since
	return since
}

// arrived drops members that have joined but never started. They have no Node and no pods, and must
// not count as lost.
func arrived(members []Health, nodes map[string]*corev1.Node) []Health {
	return slices.DeleteFunc(slices.Clone(members), func(m Health) bool {
		return m.State == Dead && m.Unheard && nodes[m.Name] == nil
	})
}

// reconcileMember queues the jobs for one member: first for its Node, then for its pods.
func (nc *reconciler) reconcileMember(ctx context.Context, now time.Time, m Health, judged map[string]judgement, node *corev1.Node) {
	j := judged[m.Name]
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
	nc.markPods(ctx, m, judged)
}

// markPods takes a node's pods out of the endpoints, and puts them back.
func (nc *reconciler) markPods(ctx context.Context, m Health, judged map[string]judgement) {
	j, index := judged[m.Name], byNode
	if j.withdraw == withdrawNone {
		index = byMarkedUnready
	}
	spare := map[types.UID]bool{} // by owner
	isSpare := func(pod *corev1.Pod) bool {
		owner := partition.Owner(pod)
		if owner == nil || j.withdraw == withdrawNone || j.withdraw < withdrawSpare && !isReplica(pod) {
			return false
		}
		if _, known := spare[owner.UID]; !known {
			spare[owner.UID] = slices.ContainsFunc(nc.view.podsOf(byOwner, string(owner.UID)), func(p *corev1.Pod) bool {
				return serves(p, judged) && (j.withdraw > withdrawReplaced || isSubstitute(p))
			})
		}
		return spare[owner.UID]
	}
	for _, pod := range nc.view.podsOf(index, m.Name) {
		switch {
		case j.withdraw == withdrawAll || isSpare(pod):
			nc.patchPod(ctx, pod, "mark pod as not ready", markPodUnready(pod, m.StartTime))
		case !j.planned && slices.Contains([]Verdict{VerdictKeep, VerdictWait, VerdictStall}, j.verdict):
			nc.patchPod(ctx, pod, "mark pod as ready again", restorePod(pod, m.StartTime))
		}
	}
}

// serves reports whether a pod is ready on a healthy node.
func serves(pod *corev1.Pod, judged map[string]judgement) bool {
	return !isOver(pod) && podReady(pod).Status == corev1.ConditionTrue && judged[pod.Spec.NodeName].isHealthy()
}

// markNode updates the Node's Ready condition, and the taint that says that it is expected back.
func (nc *reconciler) markNode(ctx context.Context, now time.Time, m Health, j judgement, node *corev1.Node) {
	away, value := false, ""
	switch j.verdict {
	case VerdictSuspect:
		return
	case VerdictAbandon:
		if !j.lost {
			return
		}
	case VerdictExpect, VerdictWait:
		away = true
	case VerdictStall:
		away, value = true, awayStalled
	case VerdictKeep:
		away = nc.awaitStart(now, node)
	}
	if data := taintNode(node, value); away && data != nil {
		// Taint first: without it, the next leader would take the node for dead.
		nc.patchNode(ctx, node, "taint node", data)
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
		nc.patchNode(ctx, node, "untaint node", untaintNode(node))
	}
}

// awaitStart reports whether the pods of a node that is back should wait for it to become healthy.
// A flapping node gets no more time than others.
func (nc *reconciler) awaitStart(now time.Time, node *corev1.Node) bool {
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
