package api_test

import (
	"context"
	"encoding/json"
	"fmt"
	"net/netip"
	"sync"
	"testing"
	"time"

	appsv1 "k8s.io/api/apps/v1"
	batchv1 "k8s.io/api/batch/v1"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/intstr"

	"github.com/mootkube/moot/sched"
	"github.com/mootkube/moot/sched/nodes"
)

// fakeMembership is a membership that the test controls. It also stores the tenure's report.
type fakeMembership struct {
	changed chan struct{}

	mu     sync.Mutex
	health map[string]nodes.Health
	report nodes.Report
}

func newCrowd(names ...string) *fakeMembership {
	c := &fakeMembership{changed: make(chan struct{}, 1), health: map[string]nodes.Health{}}
	for _, name := range names {
		c.health[name] = nodes.Health{Name: name, State: nodes.Alive, Since: time.Now(), StartTime: 1}
	}
	return c
}

func (c *fakeMembership) set(state nodes.State, names ...string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, name := range names {
		h := c.health[name]
		h.State, h.Since = state, time.Now()
		if state == nodes.Restarting {
			h.Until = h.Since.Add(time.Hour)
		}
		c.health[name] = h
	}
	select {
	case c.changed <- struct{}{}:
	default:
	}
}

func (c *fakeMembership) setMerging(name string, merging bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	h := c.health[name]
	h.Merging = merging
	c.health[name] = h
}

func (c *fakeMembership) members() (out []nodes.Health) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, h := range c.health {
		out = append(out, h)
	}
	return out
}

func (c *fakeMembership) tell(r nodes.Report) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.report = r
}

func (c *fakeMembership) verdict(name string) nodes.Verdict {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, n := range c.report.Nodes {
		if n.Name == name {
			return n.Verdict
		}
	}
	return ""
}

// One tenure with real controllers and a real API server. The test plays the kubelets and the
// membership.
func TestMembers(t *testing.T) {
	p := startPlane(t)
	names := []string{"n1", "n2", "n3"}
	for _, name := range names {
		makeNode(t, p, name)
	}
	who := newCrowd(names...)
	cfg := p.tenure(1, nil)
	cfg.Node, cfg.Nodes, cfg.Changed, cfg.Report = "elsewhere", who.members, who.changed, who.tell
	cfg.ReturnSettle = 0
	cfg.NodeGrace = 12 * time.Second // no kubelet renews the Leases; the leader does
	cfg.APIServers = func() []netip.AddrPort { return nil }
	started := time.Now()
	run(t, "tenure", func(ctx context.Context) error { return sched.Run(ctx, cfg) })
	for _, name := range names { // otherwise all pods go to the first ready nodes
		await(t, name+" to accept pods", func(ctx context.Context) bool {
			node, err := p.client.CoreV1().Nodes().Get(ctx, name, metav1.GetOptions{})
			return err == nil && len(node.Spec.Taints) == 0
		})
	}
	serve(t, p, "web", 6)
	t.Logf("pods are bound %s after the start of the tenure", time.Since(started).Round(time.Millisecond))
	first := podsByName(t, p, "web")

	// A short outage removes pods from the endpoints and leaves no trace.
	who.set(nodes.Suspect, "n2")
	since := time.Now()
	awaitEndpoints(t, p, "web", func(ready map[string]int) bool { return ready["n2"] == 0 && len(ready) == 2 })
	t.Logf("a suspect node's pods were removed from the endpoints after %s", time.Since(since).Round(time.Millisecond))
	who.set(nodes.Alive, "n2")
	since = time.Now()
	awaitEndpoints(t, p, "web", func(ready map[string]int) bool { return len(ready) == 3 })
	t.Logf("the pods were back in the endpoints after %s", time.Since(since).Round(time.Millisecond))
	sameStatus(t, first, podsByName(t, p, "web"))

	// A node that restarts keeps its pods and endpoints and gets no new ones.
	who.set(nodes.Restarting, "n3")
	await(t, "taint of n3", func(ctx context.Context) bool { return tainted(ctx, t, p, "n3", "moot.local/member-away") })
	serve(t, p, "other", 4)
	for _, pod := range podsByName(t, p, "other") {
		if pod.Spec.NodeName == "n3" {
			t.Error("a pod was bound to a restarting node")
		}
	}
	sameStatus(t, first, podsByName(t, p, "web"))
	who.set(nodes.Alive, "n3")
	await(t, "n3 without taint", func(ctx context.Context) bool { return !tainted(ctx, t, p, "n3", "moot.local/member-away") })

	checkPolicyChanges(t, p, "other")
	checkDeath(t, p, who)
	startJob(t, p, "job", 3)
	checkMajority(t, p, who)
	checkLeft(t, p, who)
}

// checkDeath checks that a dead node's pods are replaced elsewhere, and that the node is ready and
// accepts pods when it returns. The other nodes' Leases are renewed throughout.
func checkDeath(t *testing.T, p *plane, who *fakeMembership) {
	t.Helper()
	who.set(nodes.Dead, "n2")
	since := time.Now()
	var marked time.Time
	await(t, "replacements of n2's pods", func(ctx context.Context) bool {
		if marked.IsZero() && tainted(ctx, t, p, "n2", corev1.TaintNodeUnreachable) {
			marked = time.Now()
		}
		live := 0
		for _, pod := range podsByName(t, p, "web") {
			if pod.DeletionTimestamp == nil && pod.Spec.NodeName != "" && pod.Spec.NodeName != "n2" {
				live++
			}
		}
		return live == 6
	})
	t.Logf("a dead node is tainted after %s, its pods are bound elsewhere after %s",
		marked.Sub(since).Round(time.Millisecond), time.Since(since).Round(time.Millisecond))
	for _, name := range []string{"n1", "n3"} {
		node, err := p.client.CoreV1().Nodes().Get(t.Context(), name, metav1.GetOptions{})
		check(t, err)
		lease, err := p.client.CoordinationV1().Leases("kube-node-lease").Get(t.Context(), name, metav1.GetOptions{})
		check(t, err)
		if c := node.Status.Conditions[0]; c.Status != corev1.ConditionTrue || lease.OwnerReferences[0].UID != node.UID {
			t.Errorf("%s: %+v, Lease of %+v", name, c, lease.OwnerReferences)
		}
	}
	actAsKubelet(t, p, "web")
	who.set(nodes.Alive, "n2")
	await(t, "n2 to be ready and without taints", func(ctx context.Context) bool {
		node, err := p.client.CoreV1().Nodes().Get(ctx, "n2", metav1.GetOptions{})
		return err == nil && len(node.Spec.Taints) == 0 && node.Status.Conditions[0].Status == corev1.ConditionTrue
	})
}

// checkMajority loses two of three nodes at once. Both become not ready, and the remaining node
// runs the pods that may run twice. A Job waits until its nodes return.
func checkMajority(t *testing.T, p *plane, who *fakeMembership) {
	t.Helper()
	before := podsByName(t, p, "job")
	who.set(nodes.Dead, "n2", "n3")
	since := time.Now()
	for _, name := range []string{"n2", "n3"} {
		await(t, name+" to be not ready", func(ctx context.Context) bool { return !nodeReady(ctx, p, name) })
	}
	t.Logf("two of three nodes are not ready after %s", time.Since(since).Round(time.Millisecond))
	awaitEndpoints(t, p, "web", func(ready map[string]int) bool { return ready["n2"]+ready["n3"] == 0 })
	await(t, "all web pods on n1", func(context.Context) bool {
		live := 0
		for _, pod := range podsByName(t, p, "web") {
			if pod.DeletionTimestamp == nil && pod.Spec.NodeName == "n1" {
				live++
			}
		}
		return live == 6
	})
	t.Logf("their pods are bound to the remaining node after %s", time.Since(since).Round(time.Millisecond))
	if who.verdict("n2") != nodes.VerdictEvict || who.verdict("n3") != nodes.VerdictEvict {
		t.Errorf("verdicts %s, %s", who.verdict("n2"), who.verdict("n3"))
	}
	for _, name := range []string{"n2", "n3"} { // give upstream's controller the chance to evict
		await(t, "upstream's taint of "+name, func(ctx context.Context) bool { return tainted(ctx, t, p, name, corev1.TaintNodeUnreachable) })
	}
	actAsKubelet(t, p, "web")
	who.set(nodes.Alive, "n2", "n3")
	for _, name := range []string{"n2", "n3"} {
		await(t, name+" to be ready and without taints", func(ctx context.Context) bool {
			node, err := p.client.CoreV1().Nodes().Get(ctx, name, metav1.GetOptions{})
			return err == nil && len(node.Spec.Taints) == 0 && nodeReady(ctx, p, name)
		})
	}
	after := podsByName(t, p, "job")
	for name, pod := range before {
		if after[name] == nil || after[name].DeletionTimestamp != nil && pod.DeletionTimestamp == nil {
			t.Errorf("Job pod %s on %s was evicted", name, pod.Spec.NodeName)
		}
	}
	if len(after) != len(before) {
		t.Errorf("the Job has %d pods, want %d", len(after), len(before))
	}
}

func nodeReady(ctx context.Context, p *plane, name string) bool {
	node, err := p.client.CoreV1().Nodes().Get(ctx, name, metav1.GetOptions{})
	return err == nil && node.Status.Conditions[0].Status == corev1.ConditionTrue
}

// startJob creates a Job with one pod on each node. The pods tolerate an unreachable node for zero
// seconds.
func startJob(t *testing.T, p *plane, name string, pods int32) {
	t.Helper()
	labels := map[string]string{"app": name}
	_, err := p.client.BatchV1().Jobs("default").Create(t.Context(), &batchv1.Job{
		ObjectMeta: metav1.ObjectMeta{Name: name},
		Spec: batchv1.JobSpec{Parallelism: &pods, Completions: &pods, Template: corev1.PodTemplateSpec{
			ObjectMeta: metav1.ObjectMeta{Labels: labels},
			Spec: corev1.PodSpec{
				RestartPolicy: corev1.RestartPolicyNever,
				Containers:    []corev1.Container{{Name: "c", Image: "none"}},
				Tolerations: []corev1.Toleration{{
					Key: corev1.TaintNodeUnreachable, Operator: corev1.TolerationOpExists, Effect: corev1.TaintEffectNoExecute, TolerationSeconds: new(int64(0)),
				}},
				TopologySpreadConstraints: []corev1.TopologySpreadConstraint{{
					MaxSkew: 1, TopologyKey: corev1.LabelHostname, WhenUnsatisfiable: corev1.DoNotSchedule,
					LabelSelector: &metav1.LabelSelector{MatchLabels: labels},
				}},
			},
		}},
	}, metav1.CreateOptions{})
	check(t, err)
	await(t, "pods of "+name, func(context.Context) bool {
		nodes := map[string]bool{}
		for _, pod := range podsByName(t, p, name) {
			if pod.Spec.NodeName != "" {
				nodes[pod.Spec.NodeName] = true
			}
		}
		return len(nodes) == int(pods)
	})
	actAsKubelet(t, p, name)
}

// checkLeft checks that nothing remains of a member that has left.
func checkLeft(t *testing.T, p *plane, who *fakeMembership) {
	t.Helper()
	who.set(nodes.Left, "n3")
	await(t, "n3 to be gone", func(ctx context.Context) bool {
		_, nodeErr := p.client.CoreV1().Nodes().Get(ctx, "n3", metav1.GetOptions{})
		_, leaseErr := p.client.CoordinationV1().Leases("kube-node-lease").Get(ctx, "n3", metav1.GetOptions{})
		if !apierrors.IsNotFound(nodeErr) || !apierrors.IsNotFound(leaseErr) {
			return false
		}
		pods, err := p.client.CoreV1().Pods("").List(ctx, metav1.ListOptions{FieldSelector: "spec.nodeName=n3"})
		return err == nil && len(pods.Items) == 0
	})
	await(t, "pods elsewhere", func(ctx context.Context) bool {
		d, err := p.client.AppsV1().Deployments("default").Get(ctx, "web", metav1.GetOptions{})
		return err == nil && d.Status.Replicas == 6
	})
}

func makeNode(t *testing.T, p *plane, name string) {
	t.Helper()
	node, err := p.client.CoreV1().Nodes().Create(t.Context(), &corev1.Node{ObjectMeta: metav1.ObjectMeta{
		Name: name, Labels: map[string]string{corev1.LabelHostname: name},
	}}, metav1.CreateOptions{})
	check(t, err)
	node.Status.Capacity = corev1.ResourceList{"cpu": resource.MustParse("8"), "memory": resource.MustParse("8Gi"), "pods": resource.MustParse("110")}
	node.Status.Allocatable = node.Status.Capacity
	node.Status.Conditions = []corev1.NodeCondition{{Type: corev1.NodeReady, Status: corev1.ConditionTrue, Reason: "KubeletReady", LastHeartbeatTime: metav1.Now(), LastTransitionTime: metav1.Now()}}
	_, err = p.client.CoreV1().Nodes().UpdateStatus(t.Context(), node, metav1.UpdateOptions{})
	check(t, err)
}

// serve creates a Deployment and a Service and waits until the pods are ready.
func serve(t *testing.T, p *plane, name string, replicas int32) {
	t.Helper()
	labels := map[string]string{"app": name}
	_, err := p.client.CoreV1().Services("default").Create(t.Context(), &corev1.Service{
		ObjectMeta: metav1.ObjectMeta{Name: name},
		Spec:       corev1.ServiceSpec{Selector: labels, Ports: []corev1.ServicePort{{Port: 80, TargetPort: intstr.FromInt32(80)}}},
	}, metav1.CreateOptions{})
	check(t, err)
	_, err = p.client.AppsV1().Deployments("default").Create(t.Context(), &appsv1.Deployment{
		ObjectMeta: metav1.ObjectMeta{Name: name},
		Spec: appsv1.DeploymentSpec{
			Replicas: &replicas, Selector: &metav1.LabelSelector{MatchLabels: labels},
			Template: corev1.PodTemplateSpec{
				ObjectMeta: metav1.ObjectMeta{Labels: labels},
				Spec: corev1.PodSpec{
					Containers: []corev1.Container{{Name: "c", Image: "none"}},
					TopologySpreadConstraints: []corev1.TopologySpreadConstraint{{
						MaxSkew: 1, TopologyKey: corev1.LabelHostname, WhenUnsatisfiable: corev1.ScheduleAnyway,
						LabelSelector: &metav1.LabelSelector{MatchLabels: labels},
					}},
				},
			},
		},
	}, metav1.CreateOptions{})
	check(t, err)
	await(t, "pods of "+name, func(ctx context.Context) bool {
		bound := 0
		for _, pod := range podsByName(t, p, name) {
			if pod.Spec.NodeName != "" {
				bound++
			}
		}
		return bound == int(replicas)
	})
	actAsKubelet(t, p, name)
	awaitEndpoints(t, p, name, func(ready map[string]int) bool {
		sum := 0
		for _, n := range ready {
			sum += n
		}
		return sum == int(replicas)
	})
}

// actAsKubelet marks the named app's pods as running and ready.
func actAsKubelet(t *testing.T, p *plane, name string) {
	t.Helper()
	i := 0
	for _, pod := range podsByName(t, p, name) {
		if pod.DeletionTimestamp != nil || pod.Spec.NodeName == "" || pod.Status.Phase == corev1.PodRunning {
			continue
		}
		i++
		ip := fmt.Sprintf("10.42.%d.%d", len(name), i)
		data, err := json.Marshal(map[string]any{"status": map[string]any{
			"phase": "Running", "podIP": ip, "podIPs": []map[string]string{{"ip": ip}},
			"conditions": []map[string]string{
				{"type": "ContainersReady", "status": "True", "lastTransitionTime": "2026-01-02T03:04:05Z"},
				{"type": "Ready", "status": "True", "lastTransitionTime": "2026-01-02T03:04:05Z"},
			},
		}})
		check(t, err)
		_, err = p.client.CoreV1().Pods("default").Patch(t.Context(), pod.Name, types.StrategicMergePatchType, data, metav1.PatchOptions{}, "status")
		check(t, err)
	}
}

func podsByName(t *testing.T, p *plane, name string) map[string]*corev1.Pod {
	t.Helper()
	list, err := p.client.CoreV1().Pods("default").List(t.Context(), metav1.ListOptions{LabelSelector: "app=" + name})
	check(t, err)
	out := map[string]*corev1.Pod{}
	for i := range list.Items {
		out[list.Items[i].Name] = &list.Items[i]
	}
	return out
}

// awaitEndpoints waits until the predicate accepts a Service's ready endpoints, counted by node.
func awaitEndpoints(t *testing.T, p *plane, service string, is func(ready map[string]int) bool) {
	t.Helper()
	await(t, "endpoints of "+service, func(ctx context.Context) bool {
		list, err := p.client.DiscoveryV1().EndpointSlices("default").List(ctx, metav1.ListOptions{LabelSelector: "kubernetes.io/service-name=" + service})
		if err != nil {
			return false
		}
		ready := map[string]int{}
		for i := range list.Items {
			for _, e := range list.Items[i].Endpoints {
				if *e.Conditions.Ready {
					ready[*e.NodeName]++
				}
			}
		}
		return is(ready)
	})
}

func sameStatus(t *testing.T, before, after map[string]*corev1.Pod) {
	t.Helper()
	for name, pod := range before {
		now := after[name]
		if now == nil || now.UID != pod.UID || now.DeletionTimestamp != nil || fmt.Sprint(now.Status.Conditions) != fmt.Sprint(pod.Status.Conditions) {
			t.Errorf("%s has changed:\n%+v\n%+v", name, pod.Status.Conditions, now)
		}
	}
}

func tainted(ctx context.Context, t *testing.T, p *plane, name, key string) bool {
	t.Helper()
	node, err := p.client.CoreV1().Nodes().Get(ctx, name, metav1.GetOptions{})
	if err != nil {
		return false
	}
	for _, taint := range node.Spec.Taints {
		if taint.Key == key {
			return true
		}
	}
	return false
}
