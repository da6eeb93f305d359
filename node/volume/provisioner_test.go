package volume

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	storagev1 "k8s.io/api/storage/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes/fake"
	"sigs.k8s.io/sig-storage-lib-external-provisioner/v13/controller"
)

func provisioner(t *testing.T) *Provisioner {
	t.Helper()
	return &Provisioner{cfg: Config{NodeName: "n1", Dir: t.TempDir(), Log: slog.New(slog.DiscardHandler)}}
}

func options() controller.ProvisionOptions {
	return controller.ProvisionOptions{PVName: "pv1", PVC: claim(nil), StorageClass: &storagev1.StorageClass{}, SelectedNodeName: "n1"}
}

func TestProvisionAndDelete(t *testing.T) {
	p, ctx := provisioner(t), context.Background()
	pv, _, err := p.Provision(ctx, options())
	if err != nil {
		t.Fatal(err)
	}
	dir := pv.Spec.Local.Path
	info, err := os.Stat(dir)
	if err != nil || info.Mode().Perm() != 0o777 {
		t.Fatalf("volume directory: %v, %v, want mode 0777", info, err)
	}
	data := filepath.Join(dir, "data")
	if err := os.WriteFile(data, []byte("x"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, _, err := p.Provision(ctx, options()); err != nil {
		t.Fatalf("second try: %v", err)
	}
	if _, err := os.Stat(data); err != nil {
		t.Fatalf("a second try lost data: %v", err)
	}
	if err := p.Delete(ctx, pv); err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(dir); !errors.Is(err, os.ErrNotExist) {
		t.Fatalf("directory after Delete: %v", err)
	}
	if err := p.Delete(ctx, pv); err != nil {
		t.Fatalf("second Delete: %v", err)
	}
}

func TestOtherNodesAreIgnored(t *testing.T) {
	p, ctx := provisioner(t), context.Background()
	opts := options()
	opts.SelectedNodeName = "n2"
	var ignored *controller.IgnoredError
	if _, _, err := p.Provision(ctx, opts); !errors.As(err, &ignored) {
		t.Errorf("Provision for another node: %v, want it ignored", err)
	}
	pv := buildVolume(options(), "n2", filepath.Join(p.cfg.Dir, "pv1"))
	if err := p.Delete(ctx, pv); !errors.As(err, &ignored) {
		t.Errorf("Delete for another node: %v, want it ignored", err)
	}
	if p.ShouldDelete(ctx, pv) || !p.ShouldProvision(ctx, claim(nil)) {
		t.Error("ShouldDelete or ShouldProvision is wrong about the node")
	}
	unplaced := claim(func(c *corev1.PersistentVolumeClaim) { c.Annotations = nil })
	if p.ShouldProvision(ctx, unplaced) {
		t.Error("would provision a claim without a node")
	}
}

func TestDeleteFollowsNoLinks(t *testing.T) {
	p, ctx := provisioner(t), context.Background()
	outside := filepath.Join(t.TempDir(), "precious")
	if err := os.WriteFile(outside, []byte("x"), 0o600); err != nil {
		t.Fatal(err)
	}
	pv, _, err := p.Provision(ctx, options())
	if err != nil {
		t.Fatal(err)
	}
	if err := os.Symlink(filepath.Dir(outside), filepath.Join(pv.Spec.Local.Path, "link")); err != nil {
		t.Fatal(err)
	}
	if err := p.Delete(ctx, pv); err != nil {
		t.Fatal(err)
	}
	// If the volume's directory is itself a symlink, it must not be followed either.
	if err := os.Symlink(filepath.Dir(outside), pv.Spec.Local.Path); err != nil {
		t.Fatal(err)
	}
	if _, _, err := p.Provision(ctx, options()); err == nil {
		t.Error("a link was mistaken for the volume's directory")
	}
	if err := p.Delete(ctx, pv); err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(outside); err != nil {
		t.Fatalf("file outside the volume: %v", err)
	}
}

func TestForeignPathIsNotRemoved(t *testing.T) {
	p := provisioner(t)
	outside := t.TempDir()
	pv := buildVolume(options(), "n1", outside)
	if err := p.Delete(context.Background(), pv); err == nil {
		t.Error("Delete accepted a path that is not below the base directory")
	}
	if _, err := os.Stat(outside); err != nil {
		t.Fatal(err)
	}
}

// TestDataGoesWithVolume runs the controller on volumes whose PersistentVolume
// was deleted before its claim.
func TestDataGoesWithVolume(t *testing.T) {
	p, ctx := provisioner(t), t.Context()
	volume := func(name string, phase corev1.PersistentVolumePhase, edit func(*corev1.PersistentVolume)) *corev1.PersistentVolume {
		opts := options()
		opts.PVName = name
		pv, _, err := p.Provision(ctx, opts)
		if err != nil {
			t.Fatal(err)
		}
		pv.Annotations, pv.Status.Phase = map[string]string{provisionedBy: Name}, phase
		if edit != nil {
			edit(pv)
		}
		return pv
	}
	deleting := func(pv *corev1.PersistentVolume) {
		now := metav1.Now()
		pv.DeletionTimestamp = &now
	}
	earlier := volume("earlier", corev1.VolumeBound, nil)
	released := volume("released", corev1.VolumeReleased, func(pv *corev1.PersistentVolume) {
		deleting(pv)
		pv.Finalizers = []string{finalizer}
	})
	unprotected := volume("unprotected", corev1.VolumeReleased, func(pv *corev1.PersistentVolume) {
		deleting(pv)
		pv.Finalizers = []string{"kubernetes.io/pv-protection"}
	})
	client := fake.NewClientset(earlier, released, unprotected)
	p.client = client
	done := make(chan error)
	ctx, stop := context.WithCancel(ctx)
	go func() { done <- p.Run(ctx) }()
	defer func() {
		stop()
		if err := <-done; err != nil {
			t.Error(err)
		}
	}()
	volumes := client.CoreV1().PersistentVolumes()
	await(t, "finalizer on a volume of an earlier version", func() bool {
		pv, err := volumes.Get(ctx, earlier.Name, metav1.GetOptions{})
		return err == nil && slices.Contains(pv.Finalizers, finalizer)
	})
	gone := func(pv *corev1.PersistentVolume) func() bool {
		return func() bool {
			_, err := os.Stat(pv.Spec.Local.Path)
			return errors.Is(err, os.ErrNotExist)
		}
	}
	await(t, "data of a volume deleted before its claim is removed", gone(released))
	if gone(unprotected)() {
		t.Error("data is removed while the PersistentVolume exists")
	}
	if err := volumes.Delete(ctx, unprotected.Name, metav1.DeleteOptions{}); err != nil {
		t.Fatal(err)
	}
	await(t, "data of a volume without the finalizer is removed", gone(unprotected))
	if gone(earlier)() {
		t.Error("data of a bound volume was removed")
	}
}

func await(t *testing.T, what string, ok func() bool) {
	t.Helper()
	tick := time.NewTicker(10 * time.Millisecond)
	defer tick.Stop()
	timeout := time.After(time.Minute)
	for !ok() {
		select {
		case <-tick.C:
		case <-timeout:
			t.Fatalf("%s: timed out", what)
		}
	}
}
