package volume

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/informers"
	"k8s.io/client-go/kubernetes/fake"
	k8stesting "k8s.io/client-go/testing"
	"sigs.k8s.io/sig-storage-lib-external-provisioner/v13/controller"
)

// TestFinalizerDuringUpgrade runs an earlier version's controller next to this version's. They
// disagree on the finalizer, but must not keep overwriting each other.
func TestFinalizerDuringUpgrade(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		client := fake.NewClientset(testVolume("n1", func(pv *corev1.PersistentVolume) {
			pv.Status.Phase, pv.Finalizers = corev1.VolumeBound, nil
		}))
		var changes atomic.Int32
		client.PrependReactor("patch", "persistentvolumes", func(k8stesting.Action) (bool, runtime.Object, error) {
			if changes.Add(1) == 100 {
				stop()
			}
			return false, nil, nil
		})
		for _, add := range []bool{true, false} {
			p := &Provisioner{cfg: Config{NodeName: "n1"}}
			shared := informers.NewSharedInformerFactory(client, controller.DefaultResyncPeriod)
			ctrl := controller.NewProvisionController(ctx, newLimitedClient(client), Name, p,
				controller.ClaimsInformer(shared.Core().V1().PersistentVolumeClaims().Informer()),
				controller.VolumesInformer(shared.Core().V1().PersistentVolumes().Informer()),
				controller.ClassesInformer(shared.Storage().V1().StorageClasses().Informer()),
				controller.LeaderElection(false), controller.AddFinalizer(add))
			shared.Start(ctx.Done())
			go ctrl.Run(ctx)
		}
		<-time.After(time.Hour) // on the test's fake clock
		synctest.Wait()
		if n := changes.Load(); n < 4 || n > 14 {
			t.Errorf("%d changes of the finalizer in an hour", n)
		}
		pv, err := client.CoreV1().PersistentVolumes().Get(ctx, "pv-n1", metav1.GetOptions{})
		if err != nil || slices.Contains(pv.Finalizers, finalizer) {
			t.Errorf("finalizers %v, %v", pv.Finalizers, err)
		}
	})
}

// TestFailedFinalizer checks that a failure to add the finalizer is retried immediately.
func TestFailedFinalizer(t *testing.T) {
	client := fake.NewClientset(testVolume("n1", nil))
	answer, asked := errors.New("no answer"), 0
	client.PrependReactor("patch", "persistentvolumes", func(k8stesting.Action) (bool, runtime.Object, error) {
		asked++
		return answer != nil, nil, answer
	})
	volumes := newLimitedClient(client).CoreV1().PersistentVolumes()
	patch := fmt.Appendf(nil, `{"metadata":{"finalizers":[%q]}}`, finalizer)
	for _, want := range []error{answer, nil} {
		answer = want
		if _, err := volumes.Patch(t.Context(), "pv-n1", types.StrategicMergePatchType, patch, metav1.PatchOptions{}); !errors.Is(err, want) {
			t.Errorf("add finalizer: %v, want %v", err, want)
		}
	}
	if asked != 2 {
		t.Errorf("got %d requests, want 2", asked)
	}
}
