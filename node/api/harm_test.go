package api_test

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	admissionv1 "k8s.io/api/admissionregistration/v1"
	corev1 "k8s.io/api/core/v1"
	schedulingv1 "k8s.io/api/scheduling/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/mootkube/moot/sched/nodes"
	"github.com/mootkube/moot/sched/partition"
	"github.com/mootkube/moot/testbed/loopback"
)

func TestFaultsDoNoHarm(t *testing.T) {
	b := &harmBed{plane: startPlane(t)}
	for _, name := range []string{"n1", "n2", "n3"} {
		makeNode(t, b.plane, name)
	}
	for _, tt := range []struct {
		name          string
		evictionDelay time.Duration
		run           func(*testing.T)
	}{
		{"an original outlasts its substitute", time.Hour, b.originalReturns},
		{"a flapping node costs no substitute", time.Hour, b.flap},
		{"an ending substitute does not hold up its owner", time.Hour, b.scalesWhileEnding},
		{"the other side's marks stop no pod", time.Hour, b.marksMerge},
		{"only the primary side deletes", time.Second, b.primaryDeletes},
		{"a stalled node keeps its pods", time.Hour, b.stall},
		{"a shutdown ignores tolerations", time.Hour, b.shutdown},
		{"a substitute does not join its original", time.Hour, b.sameNode},
		{"no loops", time.Hour, b.noLoops},
		{"a webhook is down", time.Hour, b.webhookIsDown},
		{"a substitute preempts nothing", time.Hour, b.noPreemption},
		{"an original that blocks is deleted", time.Hour, b.blockedOriginal},
		{"local claims", time.Second, b.localClaims},
		{"exclusive claims", time.Hour, b.exclusiveClaims},
	} {
		t.Run(tt.name, func(t *testing.T) {
			b.lead(t, tt.evictionDelay)
			tt.run(t)
		})
	}
}

func (b *harmBed) originalReturns(t *testing.T) {
	original, bare := b.start(t, "ReplicaSet", podOn("web", "n2")), b.start(t, "Pod", podOn("bare", "n2"))
	b.minority.Store(true)
	b.lose(t, "n2")
	substitute := b.awaitSubstitute(t, original)
	b.patchStatus(t, original, `{"metadata":{"labels":{"changed":"yes"}}}`) // upstream's node controller reacts to any change
	b.awaitReport(t, "n2", "one substitute and one waiting pod", func(n nodes.NodeReport) bool { return n.Substituted == 1 && n.Waiting == 1 })
	b.untouched(t, original, bare) // it is its Service's last endpoint
	b.setReady(t, substitute)
	b.awaitSame(t, original, "not ready", func(pod *corev1.Pod) bool { return !isReady(pod) })
	returned := time.Now()
	b.who.set(nodes.Alive, "n2")
	if isReady(b.awaitSame(t, substitute, "deleted", isDeleted)) || time.Since(returned) < returnSettle {
		t.Error("the substitute ended while it was an endpoint, or before the node could have caught up")
	}
	b.untouched(t, original, bare)
}

// awaitEnding lets a node return while another member is behind, and returns the substitute that
// waits for that member.
func (b *harmBed) awaitEnding(t *testing.T, original *corev1.Pod) *corev1.Pod {
	t.Helper()
	b.lose(t, "n2")
	substitute := b.setReady(t, b.awaitSubstitute(t, original))
	b.who.setMerging("n2", true)
	b.who.set(nodes.Alive, "n2")
	return b.awaitSame(t, substitute, "ending", isEnding)
}

func isEnding(pod *corev1.Pod) bool { return pod.Annotations[partition.Ending] != "" }

// flap loses a node again while its substitute is ending. The same substitute must serve throughout.
func (b *harmBed) flap(t *testing.T) {
	original := b.start(t, "ReplicaSet", podOn("web", "n2"))
	substitute := b.awaitEnding(t, original)
	b.lose(t, "n2")
	b.awaitSame(t, substitute, "counted again", func(pod *corev1.Pod) bool { return !isEnding(pod) })
	await(t, "no second substitute", func(context.Context) bool {
		return len(slices.DeleteFunc(b.pods(t, "web"), func(pod corev1.Pod) bool { return isDeleted(&pod) })) == 2
	})
	b.untouched(t, substitute)
}

func (b *harmBed) scalesWhileEnding(t *testing.T) {
	original := b.start(t, "ReplicaSet", podOn("web", "n2"))
	substitute := b.awaitEnding(t, original)
	_, err := b.client.AppsV1().ReplicaSets(b.ns).Patch(t.Context(), "web", types.MergePatchType, []byte(`{"spec":{"replicas":3}}`), metav1.PatchOptions{})
	check(t, err)
	b.awaitPod(t, "web", "new", func(pod *corev1.Pod) bool { return pod.UID != original.UID && pod.UID != substitute.UID })
	b.untouched(t, substitute)
}

// marksMerge writes what the other side of a partition has concluded about a healthy pod.
func (b *harmBed) marksMerge(t *testing.T) {
	original := b.start(t, "ReplicaSet", podOn("web", "n2"))
	b.patchStatus(t, original, fmt.Sprintf(`{"metadata":{"annotations":{%q:"n2"}},"status":{"conditions":[{"type":"Ready","status":"False"}]}}`, partition.Substituted))
	substitute := b.setReady(t, b.awaitPod(t, "web", "a substitute", func(pod *corev1.Pod) bool { return pod.UID != original.UID && pod.Spec.NodeName != "" }))
	b.patchStatus(t, original, `{"status":{"conditions":[{"type":"Ready","status":"False","reason":"MemberSilent","message":"Member n2 (run 1) does not answer."}]}}`)
	b.awaitSame(t, substitute, "deleted", isDeleted)
	b.untouched(t, original)
}

func (b *harmBed) primaryDeletes(t *testing.T) {
	original, bare := b.start(t, "ReplicaSet", podOn("web", "n2")), b.start(t, "Pod", podOn("bare", "n2"))
	b.minority.Store(true)
	b.lose(t, "n2")
	substitute := b.awaitSubstitute(t, original)
	for _, pod := range []*corev1.Pod{original, bare} { // the eviction delay has then passed
		b.untouched(t, b.awaitSame(t, pod, "not ready", func(pod *corev1.Pod) bool { return !isReady(pod) }))
	}
	b.minority.Store(false)
	b.who.set(nodes.Dead, "n2")
	b.awaitSame(t, original, "deleted", isDeleted)
	b.awaitSame(t, bare, "deleted", isDeleted)
	b.awaitSame(t, substitute, "an ordinary replica", func(pod *corev1.Pod) bool {
		return pod.Annotations[partition.MovedFrom] == "n2" && pod.Annotations[partition.SubstituteFor] == ""
	})
}

func (b *harmBed) stall(t *testing.T) {
	pod := b.start(t, "ReplicaSet", podOn("web", "n2"))
	b.who.set(nodes.Stalled, "n2")
	await(t, "n2 to be lost", func(ctx context.Context) bool { return tainted(ctx, t, b.plane, "n2", corev1.TaintNodeUnreachable) })
	if other := b.start(t, "ReplicaSet", podOn("other", "n2")); other.Spec.NodeName == "n2" {
		t.Error("a new pod was bound to the stalled node")
	}
	if b.untouched(t, pod); len(b.pods(t, "web")) != 1 {
		t.Error("a substitute was started")
	}
}

func (b *harmBed) shutdown(t *testing.T) {
	original := b.start(t, "ReplicaSet", podOn("web", "n2", func(s *corev1.PodSpec) { s.Tolerations[0].TolerationSeconds = new(int64(3600)) }))
	taint := func(taints string) {
		_, err := b.client.CoreV1().Nodes().Patch(t.Context(), "n2", types.MergePatchType, fmt.Appendf(nil, `{"spec":{"taints":[%s]}}`, taints), metav1.PatchOptions{})
		check(t, err)
	}
	taint(fmt.Sprintf(`{"key":%q,"effect":"NoSchedule"}`, partition.TaintShuttingDown))
	substitute := b.awaitSubstitute(t, original)
	taint("")
	b.awaitSame(t, substitute, "deleted", isDeleted)
	b.untouched(t, original)
}

// sameNode reboots the only node on which a pod can run.
func (b *harmBed) sameNode(t *testing.T) {
	original := b.start(t, "ReplicaSet", podOn("web", "n2", func(s *corev1.PodSpec) { s.NodeSelector = map[string]string{corev1.LabelHostname: "n2"} }))
	b.lose(t, "n2")
	substitute := b.awaitPod(t, "web", "a substitute", func(pod *corev1.Pod) bool { return pod.UID != original.UID })
	original = b.patchStatus(t, original, `{"status":{"conditions":[{"type":"Ready","status":"False"}]}}`)
	b.who.set(nodes.Alive, "n2")
	b.awaitGone(t, substitute) // it would be terminating if it had been bound
	b.untouched(t, original)
}

func (b *harmBed) noLoops(t *testing.T) {
	bind := func(s *corev1.PodSpec) { s.NodeName = "n3" }
	named, db := b.start(t, "ReplicaSet", podOn("named", "n3", bind)), b.start(t, "StatefulSet", podOn("db", "n3", bind))
	tolerant := b.start(t, "ReplicaSet", podOn("tolerant", "n3", func(s *corev1.PodSpec) {
		s.Tolerations = append(s.Tolerations, corev1.Toleration{Operator: corev1.TolerationOpExists, Effect: corev1.TaintEffectNoSchedule})
	}))
	b.lose(t, "n3")
	b.awaitSubstitute(t, tolerant)
	successor := b.awaitPod(t, "db", "new", func(pod *corev1.Pod) bool { return pod.UID != db.UID })
	b.awaitReport(t, "n3", "two pods that stay", func(n nodes.NodeReport) bool { return n.Staying == 2 && n.Replacing == 0 })
	b.untouched(t, successor)
	if pods := b.pods(t, "named"); len(pods) != 1 || pods[0].UID != named.UID || isDeleted(&pods[0]) {
		t.Errorf("the ReplicaSet with a node name has %d pods, or not its first one", len(pods))
	}
}

// webhookIsDown has a webhook for all resources that exempts only the creation of its own pods.
func (b *harmBed) webhookIsDown(t *testing.T) {
	original := b.start(t, "ReplicaSet", podOn("webhook", "n2"))
	hooks := b.client.AdmissionregistrationV1().ValidatingWebhookConfigurations()
	_, err := hooks.Create(t.Context(), &admissionv1.ValidatingWebhookConfiguration{
		ObjectMeta: metav1.ObjectMeta{Name: "all"},
		Webhooks: []admissionv1.ValidatingWebhook{{
			Name: "all.example.org", AdmissionReviewVersions: []string{"v1"}, SideEffects: new(admissionv1.SideEffectClassNone),
			ClientConfig: admissionv1.WebhookClientConfig{URL: new("https://" + loopback.Addr(t).String())},
			Rules: []admissionv1.RuleWithOperations{{
				Operations: []admissionv1.OperationType{admissionv1.Update, admissionv1.Delete},
				Rule:       admissionv1.Rule{APIGroups: []string{"*"}, APIVersions: []string{"*"}, Resources: []string{"*/*"}},
			}},
		}},
	}, metav1.CreateOptions{})
	check(t, err)
	refuses := func(ctx context.Context) bool {
		_, err := b.client.CoreV1().Nodes().Patch(ctx, "n1", types.MergePatchType, []byte("{}"), metav1.PatchOptions{DryRun: []string{metav1.DryRunAll}})
		return apierrors.IsInternalError(err)
	}
	await(t, "the webhook to refuse other users", refuses)
	b.lose(t, "n2")
	b.awaitSubstitute(t, original)
	check(t, hooks.Delete(t.Context(), "all", metav1.DeleteOptions{}))
	await(t, "the webhook to be gone", func(ctx context.Context) bool { return !refuses(ctx) })
}

func (b *harmBed) noPreemption(t *testing.T) {
	_, err := b.client.SchedulingV1().PriorityClasses().Create(t.Context(), &schedulingv1.PriorityClass{ObjectMeta: metav1.ObjectMeta{Name: "high"}, Value: 100}, metav1.CreateOptions{})
	check(t, err)
	large := func(s *corev1.PodSpec) {
		s.Containers[0].Resources.Requests = corev1.ResourceList{"cpu": resource.MustParse("5")}
	}
	others := []*corev1.Pod{b.start(t, "Pod", podOn("a", "n1", large)), b.start(t, "Pod", podOn("b", "n3", large))}
	b.start(t, "ReplicaSet", podOn("web", "n2", large, func(s *corev1.PodSpec) { s.PriorityClassName = "high" }))
	b.lose(t, "n2")
	pending := b.awaitPod(t, "web", "unschedulable", func(pod *corev1.Pod) bool {
		return slices.ContainsFunc(pod.Status.Conditions, func(c corev1.PodCondition) bool { return strings.Contains(c.Message, "Insufficient cpu") })
	})
	if b.untouched(t, others...); pending.Status.NominatedNodeName != "" {
		t.Errorf("the substitute preempts pods on %s", pending.Status.NominatedNodeName)
	}
}

func (b *harmBed) blockedOriginal(t *testing.T) {
	for _, node := range []string{"n1", "n2", "n3"} {
		_, err := b.client.CoreV1().Nodes().Patch(t.Context(), node, types.MergePatchType, []byte(`{"metadata":{"labels":{"zone":"a"}}}`), metav1.PatchOptions{})
		check(t, err)
	}
	alone := b.start(t, "ReplicaSet", podOn("alone", "n2", func(s *corev1.PodSpec) {
		s.Affinity.PodAntiAffinity = &corev1.PodAntiAffinity{RequiredDuringSchedulingIgnoredDuringExecution: []corev1.PodAffinityTerm{{
			TopologyKey: "zone", LabelSelector: &metav1.LabelSelector{MatchLabels: map[string]string{"app": "alone"}},
		}}}
	}))
	limited := b.start(t, "ReplicaSet", podOn("limited", "n2", func(s *corev1.PodSpec) {
		s.Containers[0].Resources.Requests = corev1.ResourceList{"cpu": resource.MustParse("1")}
	}))
	quotas := b.client.CoreV1().ResourceQuotas(b.ns)
	_, err := quotas.Create(t.Context(), &corev1.ResourceQuota{ObjectMeta: metav1.ObjectMeta{Name: "full"}, Spec: corev1.ResourceQuotaSpec{
		Hard: corev1.ResourceList{"pods": resource.MustParse("1")}, Scopes: []corev1.ResourceQuotaScope{corev1.ResourceQuotaScopeNotBestEffort},
	}}, metav1.CreateOptions{})
	check(t, err)
	await(t, "a full quota", func(ctx context.Context) bool {
		quota, err := quotas.Get(ctx, "full", metav1.GetOptions{})
		return err == nil && quota.Status.Used.Pods().Value() == 1
	})
	b.lose(t, "n2")
	for _, original := range []*corev1.Pod{alone, limited} {
		b.awaitGone(t, original)
		b.awaitPod(t, original.Labels["app"], "bound", func(pod *corev1.Pod) bool { return pod.Spec.NodeName != "" })
	}
}

// claim creates a bound ReadWriteOnce claim on a node's disk, or on a NAS if node is empty.
func (b *harmBed) claim(t *testing.T, name, node string) func(*corev1.PodSpec) {
	t.Helper()
	size, modes := corev1.ResourceList{"storage": resource.MustParse("1Gi")}, []corev1.PersistentVolumeAccessMode{corev1.ReadWriteOnce}
	volume := &corev1.PersistentVolume{ObjectMeta: metav1.ObjectMeta{Name: name}, Spec: corev1.PersistentVolumeSpec{Capacity: size, AccessModes: modes}}
	if node == "" {
		volume.Spec.NFS = &corev1.NFSVolumeSource{Server: "nas.example.org", Path: "/data"}
	} else {
		volume.Spec.Local = &corev1.LocalVolumeSource{Path: "/data"}
		volume.Spec.NodeAffinity = &corev1.VolumeNodeAffinity{Required: &corev1.NodeSelector{NodeSelectorTerms: []corev1.NodeSelectorTerm{onHost(node)}}}
	}
	_, err := b.client.CoreV1().PersistentVolumes().Create(t.Context(), volume, metav1.CreateOptions{})
	check(t, err)
	_, err = b.client.CoreV1().PersistentVolumeClaims(b.ns).Create(t.Context(), &corev1.PersistentVolumeClaim{
		ObjectMeta: metav1.ObjectMeta{Name: name},
		Spec:       corev1.PersistentVolumeClaimSpec{VolumeName: name, AccessModes: modes, Resources: corev1.VolumeResourceRequirements{Requests: size}},
	}, metav1.CreateOptions{})
	check(t, err)
	return func(s *corev1.PodSpec) {
		s.Volumes = []corev1.Volume{{Name: "data", VolumeSource: corev1.VolumeSource{PersistentVolumeClaim: &corev1.PersistentVolumeClaimVolumeSource{ClaimName: name}}}}
	}
}

func (b *harmBed) localClaims(t *testing.T) {
	wiki := b.start(t, "ReplicaSet", podOn("wiki", "n2", b.claim(t, "wiki", "n2")))
	db := b.start(t, "StatefulSet", podOn("db", "n2", b.claim(t, "db", "n2")))
	for _, step := range []struct {
		patch  string
		pinned bool
	}{
		{`{}`, true},
		{string(policyPatch(`"once"`)), false},
		{string(policyPatch(`null`)), true},
		{`{"spec":{"replicas":2}}`, false},
		{string(policyPatch(`"pinned"`)), true},
	} {
		_, err := b.client.AppsV1().StatefulSets(b.ns).Patch(t.Context(), "db", types.MergePatchType, []byte(step.patch), metav1.PatchOptions{})
		check(t, err)
		b.awaitSame(t, db, fmt.Sprintf("pinned (%t) after %s", step.pinned, step.patch), func(pod *corev1.Pod) bool {
			return slices.Equal(partition.PinnedBy(pod), []string{"db"}) == step.pinned
		})
	}
	b.awaitPod(t, "db", "the second replica", func(pod *corev1.Pod) bool { return pod.UID != db.UID && pod.Spec.NodeName != "" })
	bare := b.start(t, "Pod", podOn("bare", "n2"))
	b.lose(t, "n2")
	b.awaitSame(t, bare, "deleted", isDeleted) // the eviction delay has passed
	for _, pod := range []*corev1.Pod{wiki, db} {
		b.untouched(t, b.awaitSame(t, pod, "not ready", func(pod *corev1.Pod) bool { return !isReady(pod) }))
	}
	if len(b.pods(t, "wiki")) != 1 || len(partition.PinnedBy(b.awaitSame(t, wiki, "there", func(*corev1.Pod) bool { return true }))) > 0 {
		t.Error("the ReplicaSet's pod has a substitute, or is pinned")
	}
	for _, pod := range []*corev1.Pod{wiki, db} {
		check(t, b.client.CoreV1().PersistentVolumeClaims(b.ns).Delete(t.Context(), pod.Labels["app"], metav1.DeleteOptions{}))
		b.awaitGone(t, pod)
	}
}

func (b *harmBed) exclusiveClaims(t *testing.T) {
	nas := b.claim(t, "nas", "")
	first := b.start(t, "ReplicaSet", podOn("old", "n2", nas))
	second := b.start(t, "ReplicaSet", podOn("new", "n1", nas))
	for _, pod := range []*corev1.Pod{first, second} {
		if pod.Spec.NodeName != "n2" || partition.Of(pod) != partition.Once || !slices.Equal(partition.ExclusiveClaims(pod), []string{"nas"}) {
			t.Errorf("pod %s is on %s with the annotations %v", pod.Name, pod.Spec.NodeName, pod.Annotations)
		}
	}
	// A pod of an older version gets the annotation from the leader.
	b.patchStatus(t, first, fmt.Sprintf(`{"metadata":{"annotations":{%q:null}}}`, partition.ExclusiveAnnotation))
	b.awaitSame(t, first, "annotated again", func(pod *corev1.Pod) bool { return partition.Of(pod) == partition.Once })

	b.minority.Store(true)
	b.lose(t, "n2")
	b.awaitReport(t, "n2", "two pods that wait for the fence", func(n nodes.NodeReport) bool { return n.WaitingOnce == 2 })
	b.minority.Store(false)
	b.who.set(nodes.Dead, "n2")
	nodes := map[string]bool{}
	for _, old := range []*corev1.Pod{first, second} {
		b.awaitGone(t, old)
		nodes[b.awaitPod(t, old.Labels["app"], "bound", func(pod *corev1.Pod) bool { return pod.Spec.NodeName != "" }).Spec.NodeName] = true
	}
	if len(nodes) != 1 || nodes["n2"] {
		t.Errorf("the claim's pods have moved to %v", slices.Collect(maps.Keys(nodes)))
	}
}
