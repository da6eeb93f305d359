package api_test

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/mootkube/moot/sched"
	"github.com/mootkube/moot/sched/nodes"
	"github.com/mootkube/moot/sched/partition"
)

// harmBed is one tenure with real controllers and a real API server, on three nodes. The test plays
// the kubelets, the membership and the primary component.
type harmBed struct {
	*plane
	who      *fakeMembership
	minority atomic.Bool
	ns       string
	tenures  uint64
}

const returnSettle = time.Second

// lead starts a tenure on healthy nodes, and creates a namespace for the test.
func (b *harmBed) lead(t *testing.T, evictionDelay time.Duration) {
	t.Helper()
	b.tenures++
	b.who, b.ns = newCrowd("n1", "n2", "n3"), fmt.Sprint("harm-", b.tenures)
	b.minority.Store(false)
	cfg := b.tenure(b.tenures, nil)
	cfg.Node, cfg.Nodes, cfg.Changed, cfg.Report = "elsewhere", b.who.members, b.who.changed, b.who.tell
	cfg.EvictionDelay, cfg.StallGrace, cfg.ReturnSettle = evictionDelay, time.Second, returnSettle
	cfg.APIServers = func() []netip.AddrPort { return nil }
	cfg.Component = &nodes.Component{Side: b.side, Confirm: func(context.Context) error {
		if b.minority.Load() {
			return errors.New("not primary")
		}
		return nil
	}}
	run(t, "tenure", func(ctx context.Context) error { return sched.Run(ctx, cfg) })
	_, err := b.client.CoreV1().Namespaces().Create(t.Context(), &corev1.Namespace{ObjectMeta: metav1.ObjectMeta{Name: b.ns}}, metav1.CreateOptions{})
	check(t, err)
	await(t, "service account and healthy nodes", func(ctx context.Context) bool {
		_, err := b.client.CoreV1().ServiceAccounts(b.ns).Get(ctx, "default", metav1.GetOptions{})
		nodes, listErr := b.client.CoreV1().Nodes().List(ctx, metav1.ListOptions{})
		return err == nil && listErr == nil && !slices.ContainsFunc(nodes.Items, func(n corev1.Node) bool {
			return len(n.Spec.Taints) > 0 || n.Status.Conditions[0].Status != corev1.ConditionTrue
		})
	})
	t.Cleanup(func() { // later tests must not meet these pods
		ctx, all := context.Background(), metav1.ListOptions{}
		check(t, b.client.AppsV1().ReplicaSets(b.ns).DeleteCollection(ctx, metav1.DeleteOptions{}, all))
		check(t, b.client.AppsV1().StatefulSets(b.ns).DeleteCollection(ctx, metav1.DeleteOptions{}, all))
		check(t, b.client.CoreV1().Pods(b.ns).DeleteCollection(ctx, *metav1.NewDeleteOptions(0), all))
	})
}

// side counts dead members as fenced.
func (b *harmBed) side() nodes.Side {
	side := nodes.Side{Primary: !b.minority.Load()}
	for _, m := range b.who.members() {
		if side.Primary && m.State == nodes.Dead {
			side.Fenced = append(side.Fenced, m.Name)
		}
	}
	return side
}

// podOn returns the template of a pod that prefers a node and does not tolerate its loss.
func podOn(app, node string, changes ...func(*corev1.PodSpec)) corev1.PodTemplateSpec {
	template := corev1.PodTemplateSpec{
		ObjectMeta: metav1.ObjectMeta{Labels: map[string]string{"app": app}},
		Spec: corev1.PodSpec{
			Containers: []corev1.Container{{Name: "c", Image: "none"}},
			Tolerations: []corev1.Toleration{{
				Key: corev1.TaintNodeUnreachable, Operator: corev1.TolerationOpExists, Effect: corev1.TaintEffectNoExecute, TolerationSeconds: new(int64(0)),
			}},
			Affinity: &corev1.Affinity{NodeAffinity: &corev1.NodeAffinity{
				PreferredDuringSchedulingIgnoredDuringExecution: []corev1.PreferredSchedulingTerm{{Weight: 100, Preference: onHost(node)}},
			}},
		},
	}
	for _, change := range changes {
		change(&template.Spec)
	}
	return template
}

func onHost(node string) corev1.NodeSelectorTerm {
	return corev1.NodeSelectorTerm{MatchExpressions: []corev1.NodeSelectorRequirement{{Key: corev1.LabelHostname, Operator: corev1.NodeSelectorOpIn, Values: []string{node}}}}
}

// start creates a workload of a kind with one pod, and returns that pod when it is ready.
func (b *harmBed) start(t *testing.T, kind string, template corev1.PodTemplateSpec) *corev1.Pod {
	t.Helper()
	app := template.Labels["app"]
	meta, selector := metav1.ObjectMeta{Name: app, Labels: template.Labels}, &metav1.LabelSelector{MatchLabels: template.Labels}
	var err error
	switch kind {
	case "Pod":
		_, err = b.client.CoreV1().Pods(b.ns).Create(t.Context(), &corev1.Pod{ObjectMeta: meta, Spec: template.Spec}, metav1.CreateOptions{})
	case "ReplicaSet":
		_, err = b.client.AppsV1().ReplicaSets(b.ns).Create(t.Context(),
			&appsv1.ReplicaSet{ObjectMeta: meta, Spec: appsv1.ReplicaSetSpec{Selector: selector, Template: template}}, metav1.CreateOptions{})
	case "StatefulSet":
		_, err = b.client.AppsV1().StatefulSets(b.ns).Create(t.Context(),
			&appsv1.StatefulSet{ObjectMeta: meta, Spec: appsv1.StatefulSetSpec{Selector: selector, Template: template}}, metav1.CreateOptions{})
	}
	check(t, err)
	return b.setReady(t, b.awaitPod(t, app, "bound", func(pod *corev1.Pod) bool { return pod.Spec.NodeName != "" }))
}

func (b *harmBed) pods(t *testing.T, app string) []corev1.Pod {
	t.Helper()
	list, err := b.client.CoreV1().Pods(b.ns).List(t.Context(), metav1.ListOptions{LabelSelector: "app=" + app})
	check(t, err)
	return list.Items
}

func (b *harmBed) awaitPod(t *testing.T, app, what string, is func(*corev1.Pod) bool) (found *corev1.Pod) {
	t.Helper()
	await(t, fmt.Sprintf("a pod of %s that is %s", app, what), func(context.Context) bool {
		for _, pod := range b.pods(t, app) {
			if is(&pod) {
				found = &pod
			}
		}
		return found != nil
	})
	return found
}

func (b *harmBed) awaitSubstitute(t *testing.T, original *corev1.Pod) *corev1.Pod {
	t.Helper()
	return b.awaitPod(t, original.Labels["app"], "a substitute on another node", func(pod *corev1.Pod) bool {
		return pod.Annotations[partition.SubstituteFor] == original.Spec.NodeName && !slices.Contains([]string{"", original.Spec.NodeName}, pod.Spec.NodeName)
	})
}

// awaitSame waits for a state of a pod, and returns the pod.
func (b *harmBed) awaitSame(t *testing.T, pod *corev1.Pod, what string, is func(*corev1.Pod) bool) *corev1.Pod {
	t.Helper()
	return b.awaitPod(t, pod.Labels["app"], what, func(now *corev1.Pod) bool { return now.UID == pod.UID && is(now) })
}

func (b *harmBed) awaitGone(t *testing.T, pod *corev1.Pod) {
	t.Helper()
	await(t, pod.Name+" to be gone", func(context.Context) bool {
		return !slices.ContainsFunc(b.pods(t, pod.Labels["app"]), func(now corev1.Pod) bool { return now.UID == pod.UID })
	})
}

func (b *harmBed) patchStatus(t *testing.T, pod *corev1.Pod, patch string) *corev1.Pod {
	t.Helper()
	pod, err := b.client.CoreV1().Pods(b.ns).Patch(t.Context(), pod.Name, types.StrategicMergePatchType, []byte(patch), metav1.PatchOptions{}, "status")
	check(t, err)
	return pod
}

func (b *harmBed) setReady(t *testing.T, pod *corev1.Pod) *corev1.Pod {
	t.Helper()
	return b.patchStatus(t, pod, `{"status":{"phase":"Running","startTime":"2026-01-02T03:04:05Z","conditions":[{"type":"Ready","status":"True"}]}}`)
}

func isReady(pod *corev1.Pod) bool {
	return slices.ContainsFunc(pod.Status.Conditions, func(c corev1.PodCondition) bool { return c.Type == corev1.PodReady && c.Status == corev1.ConditionTrue })
}

func isDeleted(pod *corev1.Pod) bool { return pod.DeletionTimestamp != nil }

// untouched checks that pods still exist, are not terminating, and are as ready as they were.
func (b *harmBed) untouched(t *testing.T, pods ...*corev1.Pod) {
	t.Helper()
	for _, pod := range pods {
		now, err := b.client.CoreV1().Pods(b.ns).Get(t.Context(), pod.Name, metav1.GetOptions{})
		if err != nil || now.UID != pod.UID || isDeleted(now) || isReady(now) != isReady(pod) {
			t.Errorf("pod %s was harmed: %v, deleted at %v, %+v", pod.Name, err, now.DeletionTimestamp, now.Status.Conditions)
		}
	}
}

func (b *harmBed) awaitReport(t *testing.T, node, what string, is func(nodes.NodeReport) bool) {
	t.Helper()
	await(t, "a report of "+what, func(context.Context) bool {
		b.who.mu.Lock()
		defer b.who.mu.Unlock()
		return slices.ContainsFunc(b.who.report.Nodes, func(n nodes.NodeReport) bool { return n.Name == node && is(n) })
	})
}

// lose declares a node dead, and waits until upstream's controller has tainted it.
func (b *harmBed) lose(t *testing.T, node string) {
	t.Helper()
	b.who.set(nodes.Dead, node)
	await(t, "taint of "+node, func(ctx context.Context) bool { return tainted(ctx, t, b.plane, node, corev1.TaintNodeUnreachable) })
}
