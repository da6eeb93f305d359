package scenario

import (
	"context"
	_ "embed" // the manifest
	"os"
	"path"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/mootkube/moot/testbed"
)

//go:embed csi.yaml
var csiManifest []byte

const (
	csiFile    = "csi.yaml" // in the shared directory
	csiDriver  = "shared.moot.example"
	csiClass   = "shared"
	localClass = "local-path"
)

// loadProgram builds the image moot.example/NAME:v1 from a Go package and loads it on all nodes.
func (b *Bed) loadProgram(ctx context.Context, name, pkg string) error {
	binary, err := b.Program(ctx, name, pkg)
	if err != nil {
		return err
	}
	file := b.Shared(name + ".tar")
	defer func() { _ = os.Remove(file) }()
	if err := testbed.BuildImage(testbed.ImageSpec{Name: "moot.example/" + name + ":v1", Binary: binary}, file); err != nil {
		return err
	}
	return b.LoadImage(ctx, file)
}

// kubectlStep is a step that runs kubectl on a node.
func (b *Bed) kubectlStep(node string, args ...string) step {
	return func(ctx context.Context) error {
		_, err := b.Kubectl(ctx, node, args...)
		return err
	}
}

// InstallCSI runs the drivers of testbed/csi on all nodes, for scenarios in other packages.
func (b *Bed) InstallCSI(ctx context.Context) error { return b.installCSI(ctx) }

// installCSI runs the driver of testbed/csi on all nodes.
func (b *Bed) installCSI(ctx context.Context) error {
	if err := b.loadProgram(ctx, "testbed-csi", "./testbed/csi"); err != nil {
		return err
	}
	if err := os.WriteFile(b.Shared(csiFile), csiManifest, 0o644); err != nil {
		return err
	}
	return inTurn(ctx,
		b.kubectlStep(b.Nodes[0], "create", "--validate=false", "-f", path.Join(testbed.SharedDir, csiFile)),
		b.kubectlStep(b.Nodes[0], "-n", "kube-system", "rollout", "status", "daemonset/testbed-csi", "--timeout="+b.opts.Patience.String()))
}

// removeCSI removes the driver and its volumes, once their claims are gone.
func (b *Bed) removeCSI(ctx context.Context) error {
	via, timeout := b.Nodes[0], "--timeout="+b.opts.Patience.String()
	return inTurn(ctx,
		b.kubectlStep(via, "delete", "pv", "-l", "driver="+csiDriver, timeout),
		b.kubectlStep(via, "delete", "volumeattachments", "--all", timeout),
		b.kubectlStep(via, "delete", "-f", path.Join(testbed.SharedDir, csiFile), timeout))
}

func volumeSize() corev1.ResourceList {
	return corev1.ResourceList{corev1.ResourceStorage: resource.MustParse("1Gi")}
}

// csiVolume is a volume of the driver that is reserved for a claim.
func csiVolume(namespace, claim string) *corev1.PersistentVolume {
	name := namespace + "-" + claim
	return &corev1.PersistentVolume{
		ObjectMeta: metav1.ObjectMeta{Name: name, Labels: map[string]string{"driver": csiDriver}},
		Spec: corev1.PersistentVolumeSpec{
			Capacity: volumeSize(), StorageClassName: csiClass,
			AccessModes:            []corev1.PersistentVolumeAccessMode{corev1.ReadWriteOnce},
			ClaimRef:               &corev1.ObjectReference{Namespace: namespace, Name: claim},
			PersistentVolumeSource: corev1.PersistentVolumeSource{CSI: &corev1.CSIPersistentVolumeSource{Driver: csiDriver, VolumeHandle: name}},
		},
	}
}
