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
	// keeperLooks is how long the keeper goes without a look at most.
	keeperLooks = 30 * time.Second
	// keeperRests keeps a burst of changes from causing as many looks.
	keeperRests = 20 * time.Millisecond
	// leaseLooks is how often in [Config.NodeGrace] a Lease is looked at, and
	// leaseIdle after how many looks without a renewal the keeper renews it.
	leaseLooks, leaseIdle = 6, 3
	// unfinished is how soon the keeper looks again when not all was done.
	unfinished = 250 * time.Millisecond
)

// keeper does what [judge] says: it looks at the members, the Nodes and the
// pods, and brings the objects in line, again and again. It keeps nothing that
// the next leader would need.
type keeper struct {
	cfg    *Config
	log    *slog.Logger
	client kubernetes.Interface
	view   *view
	work   *work
	leases sync.Map // node → idleLease
	wake   chan struct{}
	pace   *rate.Limiter // of replacing pods
	events record.EventRecorder
	// kubeletGrace is how long a member may be without a kubelet.
	kubeletGrace time.Duration

	report      Report
	since       map[string]NodeReport // verdicts by name, and since when
	kubeletDown map[string]time.Time  // by name, since when
	starting    map[string]startup    // by name
	fencedSince map[string]time.Time  // by name, of members that live
	primary     bool                  // partition policies are enforced, and this side is primary
	// told has the warnings of this look, and toldBefore those of the last.
	told, toldBefore map[warning]bool
	// stranded says of each such claim whether the pod's controller would make it again.
	stranded      map[strandedClaim]bool
	strandedLines []string // for the report of this look
	// leftovers are, by name, the objects of members that have left, and since
	// when they were seen as such.
	leftovers map[string]map[types.UID]time.Time
}

// startup is the time in which a node that is back has not been healthy.
type startup struct{ since, seen time.Time }

// keepNodes keeps the nodes until ctx ends; changed fires when the members did.
func (t *term) keepNodes(ctx context.Context, client kubernetes.Interface, changed <-chan struct{}) error {
	_, taken, err := t.cfg.controllerOptions("")
	if err != nil {
		return err
	}
	events := record.NewBroadcaster(record.WithContext(ctx))
	defer events.Shutdown()
	k := newKeeper(t.cfg, client, taken.kubeletGrace, events.NewRecorder(scheme.Scheme, corev1.EventSource{Component: "moot"}))
	defer k.work.wait()
	if k.view, err = newView(client, k.poke); err != nil {
		return err
	}
	policies, err := t.newPolicies(client, k.view)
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
	running.Go(func() { k.view.run(ctx) })
	running.Go(func() { policies.run(ctx) })
	return k.run(ctx, changed)
}

func newKeeper(cfg *Config, client kubernetes.Interface, kubeletGrace time.Duration, events record.EventRecorder) *keeper {
	k := &keeper{
		cfg: cfg, log: cfg.Log, client: client, wake: make(chan struct{}, 1), events: events, kubeletGrace: kubeletGrace,
		pace:  rate.NewLimiter(replacesPerSecond, replacesAtOnce),
		since: map[string]NodeReport{}, kubeletDown: map[string]time.Time{}, starting: map[string]startup{}, leftovers: map[string]map[types.UID]time.Time{},
		report: Report{Term: cfg.Term, Since: time.Now()},
	}
	k.work = newWork(k.poke)
	return k
}

// run looks whenever something has changed, until ctx ends.
func (k *keeper) run(ctx context.Context, changed <-chan struct{}) error {
	if !k.view.awaitSync(ctx) {
		return ctx.Err()
	}
	for {
		next := k.look(ctx, time.Now())
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(keeperRests):
		}
		timer := time.NewTimer(next)
		select {
		case <-ctx.Done():
			timer.Stop()
			return ctx.Err()
		case <-changed:
		case <-k.wake:
		case <-timer.C:
		}
		timer.Stop()
	}
}

// poke asks for a look; many at once are one.
func (k *keeper) poke() {
	select {
	case k.wake <- struct{}{}:
	default:
	}
}

// look does what is to be done now and says in how long to look again.
func (k *keeper) look(ctx context.Context, now time.Time) time.Duration {
	members := slices.Clone(k.cfg.Nodes())
	k.noteKubelets(now, members)
	nodes, released := map[string]*corev1.Node{}, map[string]bool{}
	for _, m := range members {
		// An error means that there is none: it comes, or it has gone.
		if node, err := k.view.nodes.Get(m.Name); err == nil {
			nodes[m.Name], released[m.Name] = node, isReleased(node)
		}
	}
	judged := judge(now, k.rules(), arrived(members, nodes), released)
	for _, m := range members {
		if _, ok := judged[m.Name]; !ok {
			judged[m.Name] = judgement{verdict: VerdictExpect}
		}
	}
	k.work.begin(now)
	k.told, k.toldBefore, k.strandedLines = map[warning]bool{}, k.told, nil
	k.addSide(now, judged)
	for _, m := range members {
		k.tend(ctx, now, m, judged[m.Name], nodes[m.Name])
	}
	lost := map[string]lostPods{}
	var replace []lostPod
	for name, j := range judged {
		if (j.lost || !j.once.lost.IsZero()) && nodes[name] != nil {
			lost[name] = sortLost(k.view.podsOf(byNode, name), j)
			replace = append(replace, k.markOutOfService(ctx, now, nodes[name], j, lost[name].replace)...)
		}
	}
	k.tendVolumes(ctx, judged)
	dates := []time.Time{k.replace(ctx, now, replace, judged)}
	for _, j := range judged {
		dates = append(dates, j.until)
	}
	for _, s := range k.starting {
		if end := s.since.Add(k.cfg.StartupGrace); end.After(now) {
			dates = append(dates, end)
		}
	}
	next := min(keeperLooks, k.work.end())
	for _, at := range dates {
		if !at.IsZero() {
			// Not earlier: what is decided at that moment is decided by then.
			next = min(next, max(at.Sub(now), unfinished))
		}
	}
	k.tell(now, members, judged, lost)
	return next
}

func (k *keeper) rules() rules {
	r := rules{
		brakeFor: k.cfg.BrakeFor, brakeWindow: k.cfg.BrakeWindow, startupGrace: k.cfg.StartupGrace, kubeletGrace: k.kubeletGrace,
		wakeGrace: k.cfg.WakeGrace,
	}
	if k.cfg.Awake != nil {
		r.woke = k.cfg.Awake()
	}
	return r
}

// noteKubelets fills in since when members are without a kubelet.
func (k *keeper) noteKubelets(now time.Time, members []NodeHealth) {
	before := k.kubeletDown
	k.kubeletDown = map[string]time.Time{}
	for i, m := range members {
		if !m.KubeletDown {
			continue
		}
		since, known := before[m.Name]
		if !known {
			since = now
		}
		k.kubeletDown[m.Name], members[i].kubeletDownSince = since, since
	}
}

// arrived leaves out members that were let in and have not come up yet: they
// have no Node and no pods, so there is nothing to hold, and they are not gone.
func arrived(members []NodeHealth, nodes map[string]*corev1.Node) []NodeHealth {
	return slices.DeleteFunc(slices.Clone(members), func(m NodeHealth) bool {
		return m.State == NodeDead && m.Unheard && nodes[m.Name] == nil
	})
}

// tend queues what is to be done about one member. What concerns the node comes
// before what concerns its pods.
func (k *keeper) tend(ctx context.Context, now time.Time, m NodeHealth, j judgement, node *corev1.Node) {
	if j.verdict == VerdictRemove {
		k.remove(ctx, now, m, node)
		return
	}
	delete(k.leftovers, m.Name)
	if node == nil {
		return
	}
	k.markNode(ctx, now, m, j, node)
	if j.verdict == VerdictKeep && !j.once.fenced {
		k.returnToService(ctx, node)
	}
	if j.once.enforced && !j.lost {
		k.warnNotReady(node)
	}
	if !j.lost && j.verdict != VerdictAbandon && m.Name != k.cfg.Node {
		k.renewLease(ctx, node)
	}
	switch {
	case j.unready:
		for _, pod := range k.view.podsOf(byNode, m.Name) {
			k.patchPod(ctx, pod, "take pod out of the endpoints", silencePod(pod, m.Birth))
		}
	case j.verdict == VerdictKeep:
		for _, pod := range k.view.podsOf(bySilenced, m.Name) {
			k.patchPod(ctx, pod, "give pod back to the endpoints", restorePod(pod, m.Birth))
		}
	}
}

// markNode makes the Node say whether it is ready and whether its pods are to
// wait for it.
func (k *keeper) markNode(ctx context.Context, now time.Time, m NodeHealth, j judgement, node *corev1.Node) {
	away := false
	switch j.verdict {
	case VerdictDoubt:
		return
	case VerdictAbandon:
		if !j.lost {
			return
		}
	case VerdictHold, VerdictExpect, VerdictWait:
		away = true
	case VerdictKeep:
		away = k.awaitStart(now, node)
	}
	if away && !hasTaint(node) {
		// This comes first: all pods of a node that is not ready are evicted without it.
		k.patchNode(ctx, node, "close node to pods", taintNode(node, true))
		return
	}
	switch {
	case j.verdict == VerdictAbandon:
		k.patchNode(ctx, node, "give up node", loseNode(node, reasonNoKubelet, messageNoKubelet, now), "status")
	case j.lost:
		k.patchNode(ctx, node, "give up node", giveUpNode(node, m.Birth, now), "status")
	case j.verdict == VerdictKeep:
		k.patchNode(ctx, node, "take back node", takeBackNode(node, m.Birth, now), "status")
	}
	if !away {
		k.patchNode(ctx, node, "open node to pods", taintNode(node, false))
	}
}

// awaitStart reports whether the pods of a node that is back wait until it is healthy.
// One that comes and goes has no more time for that than others.
func (k *keeper) awaitStart(now time.Time, node *corev1.Node) bool {
	if !isStarting(node) {
		delete(k.starting, node.Name)
		return false
	}
	s := k.starting[node.Name]
	if now.Sub(s.seen) > k.cfg.StartupGrace {
		s.since = now
	}
	s.seen = now
	k.starting[node.Name] = s
	return now.Sub(s.since) < k.cfg.StartupGrace
}
