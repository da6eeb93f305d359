package admit

import (
	"context"
	"errors"
	"strings"
	"testing"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apiserver/pkg/admission"
	"k8s.io/apiserver/pkg/authentication/user"
	"k8s.io/client-go/informers"
	"k8s.io/client-go/kubernetes/fake"
	"k8s.io/kubernetes/pkg/apis/apps"
	"k8s.io/kubernetes/pkg/apis/batch"
	"k8s.io/kubernetes/pkg/apis/coordination"
	"k8s.io/kubernetes/pkg/apis/core"
	"k8s.io/kubernetes/pkg/apis/policy"
	"k8s.io/kubernetes/pkg/apis/storage"

	"github.com/mootkube/moot/node/pki"
	"github.com/mootkube/moot/sched/partition"
)

func named(name, policy string) metav1.ObjectMeta {
	meta := metav1.ObjectMeta{Name: name, Namespace: "ns"}
	if policy != "" {
		meta.Annotations = map[string]string{partition.Annotation: policy}
	}
	return meta
}

// outside returns a plugin on the non-primary side of a partition. Namespace "limited" has the
// policy "once".
func outside(t *testing.T) *Plugin {
	claims := []corev1.PersistentVolumeClaim{{ObjectMeta: metav1.ObjectMeta{Name: "data"}}}
	client := fake.NewClientset(
		&corev1.Namespace{ObjectMeta: metav1.ObjectMeta{Name: "limited", Annotations: named("", "once").Annotations}},
		&corev1.Pod{ObjectMeta: named("web", "")},
		&corev1.Pod{ObjectMeta: named("db-0", "once"), Spec: corev1.PodSpec{NodeName: "n1", Volumes: []corev1.Volume{{
			VolumeSource: corev1.VolumeSource{PersistentVolumeClaim: &corev1.PersistentVolumeClaimVolumeSource{ClaimName: "data-db-0"}},
		}}}},
		&corev1.PersistentVolume{ObjectMeta: metav1.ObjectMeta{Name: "pv"}, Spec: corev1.PersistentVolumeSpec{ClaimRef: &corev1.ObjectReference{Namespace: "ns", Name: "data-db-0"}}},
		&appsv1.StatefulSet{ObjectMeta: named("db", ""), Spec: appsv1.StatefulSetSpec{VolumeClaimTemplates: claims}},
		&appsv1.StatefulSet{ObjectMeta: named("db-cache", "everywhere"), Spec: appsv1.StatefulSetSpec{VolumeClaimTemplates: claims}})
	factory := informers.NewSharedInformerFactory(client, 0)
	p := New(Config{
		Client: client, Informers: factory, Confirm: func(context.Context) error { return errors.New("it has 1 of 3 members") },
		Owners: func(context.Context, string, metav1.OwnerReference) (metav1.Object, error) { return nil, nil },
	})
	factory.Start(t.Context().Done())
	t.Cleanup(factory.Shutdown)
	factory.WaitForCacheSync(t.Context().Done())
	return p
}

// request builds a create request if old is nil, a delete if object is nil, and otherwise an
// update.
func request(who string, old, object runtime.Object) admission.Attributes {
	operation := admission.Update
	if old == nil {
		operation = admission.Create
	} else if object == nil {
		operation = admission.Delete
	}
	return admission.NewAttributesRecord(object, old, schema.GroupVersionKind{}, "ns", "x", schema.GroupVersionResource{}, "", operation, nil, false, &user.DefaultInfo{Name: who})
}

func TestOutsideThePrimaryComponent(t *testing.T) {
	const admin, jobs, sets = "admin", controllerPrefix + "job-controller", controllerPrefix + "statefulset-controller"
	const operator = "system:serviceaccount:ns:operator"
	once, web := &core.Pod{ObjectMeta: named("db-0", "once")}, &core.Pod{ObjectMeta: named("web", "")}
	target := once.DeepCopy()
	target.Status.Conditions = []core.PodCondition{{Type: core.DisruptionTarget, Status: core.ConditionTrue}}
	lease := func(namespace, policy, holder string) *coordination.Lease {
		l := &coordination.Lease{ObjectMeta: named("lock", policy), Spec: coordination.LeaseSpec{HolderIdentity: &holder}}
		l.Namespace = namespace
		return l
	}
	attach := func(node string) *storage.VolumeAttachment {
		return &storage.VolumeAttachment{Spec: storage.VolumeAttachmentSpec{NodeName: node, Source: storage.VolumeAttachmentSource{PersistentVolumeName: new("pv")}}}
	}
	p := outside(t)
	for refused, requests := range map[bool]map[string]admission.Attributes{
		true: {
			"create a pod":            request(admin, nil, once),
			"bind it":                 request(pki.UserScheduler, nil, &core.Binding{ObjectMeta: named("db-0", "")}),
			"a controller deletes it": request(sets, once, nil),
			"an operator evicts it":   request(operator, nil, &policy.Eviction{ObjectMeta: named("db-0", "")}),
			"announce its eviction":   request(pki.UserLeader, once, target),
			"create its claim":        request(sets, nil, &core.PersistentVolumeClaim{ObjectMeta: named("data-db-10", "")}),
			"attach its volume":       request(admin, nil, attach("n1")),
			"count a Job's failures":  request(jobs, &batch.Job{}, &batch.Job{}),
			"start a CronJob's Job":   request(controllerPrefix+"cronjob-controller", nil, &batch.Job{}),
			"take a Lease":            request(operator, lease("ns", "once", "a"), lease("ns", "", "b")),
			"one of the namespace":    request(operator, nil, lease("limited", "", "a")),
		},
		false: {
			"create another pod":          request(admin, nil, web),
			"bind it":                     request(pki.UserScheduler, nil, &core.Binding{ObjectMeta: named("web", "")}),
			"replace it":                  request(pki.UserLeader, web, nil),
			"a person deletes a pod":      request(admin, once, nil),
			"its namespace is deleted":    request(controllerPrefix+"namespace-controller", once, nil),
			"it leaves the endpoints":     request(pki.UserLeader, once, once),
			"a person creates a Job":      request(admin, nil, &batch.Job{}),
			"a Job that runs everywhere":  request(jobs, &batch.Job{}, &batch.Job{ObjectMeta: named("job", "everywhere")}),
			"claim of such a StatefulSet": request(sets, nil, &core.PersistentVolumeClaim{ObjectMeta: named("data-db-cache-0", "")}),
			"attach for another pod":      request(admin, nil, attach("n2")),
			"take a plain Lease":          request(operator, lease("ns", "", "a"), lease("ns", "", "b")),
			"lift the limit of a Lease":   request(admin, lease("ns", "once", "a"), lease("ns", "", "a")),
			"the API server's own Lease":  request(user.APIServerUser, nil, lease("limited", "", "a")),
		},
	} {
		for name, a := range requests {
			err := p.Validate(t.Context(), a, nil)
			if refused != (err != nil) || refused && (!apierrors.IsForbidden(err) || !strings.Contains(err.Error(), "1 of 3")) {
				t.Errorf("%s: %v; want refused: %t", name, err, refused)
			}
		}
	}
}

func TestInvalidAnnotations(t *testing.T) {
	bad := named("x", "Once")
	cron, set := &batch.CronJob{}, &apps.StatefulSet{}
	cron.Spec.JobTemplate.Spec.Template.ObjectMeta = bad
	set.Spec.VolumeClaimTemplates = []core.PersistentVolumeClaim{{ObjectMeta: metav1.ObjectMeta{Annotations: map[string]string{partition.OnNodeLoss: "true"}}}}
	p := outside(t)
	for want, object := range map[string]runtime.Object{
		`metadata.annotations[moot.local/partition-policy]: Unsupported value: "Once": supported values: "once", "everywhere"`: &core.Namespace{ObjectMeta: bad},
		"spec.template.metadata":                  &apps.Deployment{Spec: apps.DeploymentSpec{Template: core.PodTemplateSpec{ObjectMeta: bad}}},
		"spec.jobTemplate.spec.template.metadata": cron,
		`supported values: "wait", "start-empty"`: set,
	} {
		if err := p.Validate(t.Context(), request("admin", nil, object), nil); !apierrors.IsInvalid(err) || !strings.Contains(err.Error(), want) {
			t.Errorf("%T: %v, want %s", object, err, want)
		}
		if err := p.Validate(t.Context(), request("admin", object, object), nil); err != nil {
			t.Errorf("a stored %T cannot be updated: %v", object, err)
		}
	}
}

func TestUsersCannotSetWhatIsInherited(t *testing.T) {
	pod := func(namespace, inherited string) *core.Pod {
		return &core.Pod{ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Annotations: map[string]string{partition.Inherited: inherited}}}
	}
	p := outside(t)
	for _, tt := range []struct {
		old  runtime.Object
		pod  *core.Pod
		want string
	}{{nil, pod("limited", "everywhere"), "once"}, {nil, pod("ns", "once"), ""}, {pod("ns", "once"), &core.Pod{}, "once"}} {
		if err := p.Admit(t.Context(), request("admin", tt.old, tt.pod), nil); err != nil || tt.pod.Annotations[partition.Inherited] != tt.want {
			t.Errorf("%v, %v; want %q", tt.pod.Annotations, err, tt.want)
		}
	}
}
