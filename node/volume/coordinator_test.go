package volume

import (
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	storagev1 "k8s.io/api/storage/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/informers"
	"k8s.io/client-go/kubernetes/fake"
	"k8s.io/client-go/tools/record"
	"sigs.k8s.io/sig-storage-lib-external-provisioner/v13/controller"
)

func testNode(name string, ready corev1.ConditionStatus, edit func(*corev1.Node)) *corev1.Node {
	n := &corev1.Node{
		ObjectMeta: metav1.ObjectMeta{Name: name, Labels: map[string]string{corev1.LabelHostname: name}},
		Status:     corev1.NodeStatus{Conditions: []corev1.NodeCondition{{Type: corev1.NodeReady, Status: ready}}},
	}
	if edit != nil {
		edit(n)
	}
	return n
}

// testClass is a StorageClass with this provisioner, named after its binding mode.
func testClass(mode storagev1.VolumeBindingMode) *storagev1.StorageClass {
	return &storagev1.StorageClass{ObjectMeta: metav1.ObjectMeta{Name: string(mode)}, Provisioner: Name, VolumeBindingMode: &mode}
}

// waiting returns a claim for which the controllers have requested a volume.
func waiting(mode storagev1.VolumeBindingMode, node string, edit func(*corev1.PersistentVolumeClaim)) *corev1.PersistentVolumeClaim {
	return claim(func(c *corev1.PersistentVolumeClaim) {
		class := string(mode)
		c.UID, c.Spec.StorageClassName = "c1", &class
		c.Annotations = map[string]string{storageProvisioner: Name}
		if node != "" {
			c.Annotations[selectedNode] = node
		}
		if edit != nil {
			edit(c)
		}
	})
}

func testVolume(node string, edit func(*corev1.PersistentVolume)) *corev1.PersistentVolume {
	pv := buildVolume(controller.ProvisionOptions{PVName: "pv-" + node, PVC: claim(nil), StorageClass: &storagev1.StorageClass{}}, node, "/v/pv-"+node)
	pv.UID = types.UID(pv.Name)
	pv.Annotations = map[string]string{provisionedBy: Name}
	pv.Finalizers = []string{finalizer}
	pv.Status.Phase = corev1.VolumeReleased
	if edit != nil {
		edit(pv)
	}
	return pv
}

const (
	immediate = storagev1.VolumeBindingImmediate
	onDemand  = storagev1.VolumeBindingWaitForFirstConsumer
	up        = corev1.ConditionTrue
	down      = corev1.ConditionUnknown
)

func TestCoordinator(t *testing.T) {
	shared := func(c *corev1.PersistentVolumeClaim) {
		c.Spec.AccessModes = []corev1.PersistentVolumeAccessMode{corev1.ReadWriteMany}
	}
	n1, n2 := testNode("n1", up, nil), testNode("n2", up, nil)
	for name, tc := range map[string]struct {
		objects []runtime.Object
		after   time.Duration // time between the two checks
		node    string        // the claim's node afterwards
		event   string        // substring of the event
		volumes int           // number of remaining volumes
	}{
		"immediate binding":             {[]runtime.Object{n1, n2, waiting(immediate, "", nil)}, 0, "n1", "", 0},
		"immediate, fewest volumes":     {[]runtime.Object{n1, n2, waiting(immediate, "", nil), testVolume("n1", nil)}, 0, "n2", "", 1},
		"immediate, not asked yet":      {[]runtime.Object{n1, waiting(immediate, "", func(c *corev1.PersistentVolumeClaim) { c.Annotations = nil })}, 0, "", "", 0},
		"immediate, no node takes pods": {[]runtime.Object{testNode("n1", up, func(n *corev1.Node) { n.Spec.Unschedulable = true }), waiting(immediate, "", nil)}, 0, "", "no node", 0},
		"immediate, node removed":       {[]runtime.Object{n1, waiting(immediate, "n3", nil)}, goneAfter, "n1", "Node n3 is gone", 0},
		"shared, immediate":             {[]runtime.Object{n1, waiting(immediate, "", shared)}, 0, "", "ReadWriteMany", 0},
		"shared, before its pod":        {[]runtime.Object{n1, waiting(onDemand, "", shared)}, 0, "", "ReadWriteMany", 0},
		"waits for its pod":             {[]runtime.Object{n1, waiting(onDemand, "", nil)}, 0, "", "", 0},
		"chosen node removed":           {[]runtime.Object{n1, waiting(onDemand, "n3", nil)}, goneAfter, "", "Node n3 is gone", 0},
		"chosen node just removed":      {[]runtime.Object{n1, waiting(onDemand, "n3", nil)}, goneAfter - 1, "n3", "", 0},
		"chosen node dead":              {[]runtime.Object{n1, testNode("n3", down, nil), waiting(onDemand, "n3", nil)}, silentAfter, "", "Node n3 is gone", 0},
		"chosen node silent":            {[]runtime.Object{n1, testNode("n3", down, nil), waiting(onDemand, "n3", nil)}, silentAfter - 1, "n3", "", 0},
		"chosen node lives":             {[]runtime.Object{n1, n2, waiting(onDemand, "n2", nil)}, time.Hour, "n2", "", 0},
		"another node leads":            {[]runtime.Object{testNode("n0", up, nil), n1, waiting(onDemand, "n3", nil), testVolume("n3", nil)}, time.Hour, "n3", "", 1},
		"released volume, node removed": {[]runtime.Object{n1, testVolume("n3", nil)}, goneAfter, "", "", 0},
		"released volume, node dead":    {[]runtime.Object{n1, testNode("n3", down, nil), testVolume("n3", nil)}, time.Hour, "", "", 1},
		"released volume, node lives":   {[]runtime.Object{n1, n2, testVolume("n2", nil)}, time.Hour, "", "", 1},
		"bound volume, node removed":    {[]runtime.Object{n1, testVolume("n3", func(pv *corev1.PersistentVolume) { pv.Status.Phase = corev1.VolumeBound })}, time.Hour, "", "", 1},
		"volume to retain, node removed": {[]runtime.Object{n1, testVolume("n3", func(pv *corev1.PersistentVolume) {
			pv.Spec.PersistentVolumeReclaimPolicy = corev1.PersistentVolumeReclaimRetain
		})}, time.Hour, "", "", 1},
		"volume of another, node removed": {[]runtime.Object{n1, testVolume("n3", func(pv *corev1.PersistentVolume) { pv.Annotations = nil })}, time.Hour, "", "", 1},
		"volume exists, claim not yet told": {[]runtime.Object{n1, waiting(onDemand, "n3", nil), testVolume("n3", func(pv *corev1.PersistentVolume) {
			pv.Status.Phase, pv.Spec.ClaimRef = corev1.VolumeBound, &corev1.ObjectReference{UID: "c1"}
		})}, time.Hour, "n3", "", 1},
	} {
		t.Run(name, func(t *testing.T) {
			ctx := t.Context()
			client := fake.NewClientset(append(tc.objects, testClass(immediate), testClass(onDemand))...)
			factory := informers.NewSharedInformerFactory(client, 0)
			events := record.NewFakeRecorder(10)
			c, err := newCoordinator(Config{NodeName: "n1", Log: slog.New(slog.DiscardHandler)}, client, factory, events)
			if err != nil {
				t.Fatal(err)
			}
			factory.Start(ctx.Done())
			factory.WaitForCacheSync(ctx.Done())
			now := time.Unix(0, 0)
			c.now = func() time.Time { return now }
			for range 2 {
				if err := c.check(ctx); err != nil {
					t.Fatal(err)
				}
				now = now.Add(tc.after)
			}
			claims, err := client.CoreV1().PersistentVolumeClaims("").List(ctx, metav1.ListOptions{})
			if err != nil {
				t.Fatal(err)
			}
			for _, claim := range claims.Items {
				if got := claim.Annotations[selectedNode]; got != tc.node {
					t.Errorf("claim is for node %q, want %q", got, tc.node)
				}
			}
			volumes, err := client.CoreV1().PersistentVolumes().List(ctx, metav1.ListOptions{})
			if err != nil || len(volumes.Items) != tc.volumes {
				t.Errorf("%d volumes are left, %v, want %d", len(volumes.Items), err, tc.volumes)
			}
			close(events.Events)
			got := slices.Collect(func(yield func(string) bool) {
				for e := range events.Events {
					if !yield(e) {
						return
					}
				}
			})
			if tc.event == "" && len(got) > 0 || tc.event != "" && (len(got) != 1 || !strings.Contains(got[0], tc.event)) {
				t.Errorf("events %q, want %q", got, tc.event)
			}
		})
	}
}

func TestChooseNodeOfClass(t *testing.T) {
	zone := func(name, zone string) *corev1.Node {
		return testNode(name, up, func(n *corev1.Node) { n.Labels["zone"] = zone })
	}
	class := testClass(immediate)
	class.AllowedTopologies = []corev1.TopologySelectorTerm{{MatchLabelExpressions: []corev1.TopologySelectorLabelRequirement{{Key: "zone", Values: []string{"b", "c"}}}}}
	tainted := zone("n0", "b")
	tainted.Spec.Taints = []corev1.Taint{{Key: "gpu", Effect: corev1.TaintEffectNoSchedule}}
	nodes := []*corev1.Node{tainted, zone("n1", "a"), zone("n2", "b")}
	if got, err := chooseNode(class, nodes, nil); got != "n2" || err != nil {
		t.Errorf("chose %q, %v, want n2", got, err)
	}
	if got, err := chooseNode(class, nodes[:2], nil); err == nil {
		t.Errorf("chose %q, want none", got)
	}
}
