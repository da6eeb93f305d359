package harness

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
	CSIClass   = "shared"
	LocalClass = "local-path"
)

// LoadProgram builds the image moot.example/NAME:v1 from a Go package and loads it on all nodes.
func (b *Bed) LoadProgram(ctx context.Context, name, pkg string) error {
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

// KubectlStep is a step that runs kubectl on a node.
func (b *Bed) KubectlStep(node string, args ...string) Step {
	return func(ctx context.Context) error {
		_, err := b.Kubectl(ctx, node, args...)
		return err
	}
}

// InstallCSI runs the driver of testbed/csi on all nodes.
func (b *Bed) InstallCSI(ctx context.Context) error {
	if err := b.LoadProgram(ctx, "testbed-csi", "./testbed/csi"); err != nil {
		return err
	}
	if err := os.WriteFile(b.Shared(csiFile), csiManifest, 0o644); err != nil {
		return err
	}
	return InTurn(ctx,
		b.KubectlStep(b.Nodes[0], "create", "--validate=false", "-f", path.Join(testbed.SharedDir, csiFile)),
		b.KubectlStep(b.Nodes[0], "-n", "kube-system", "rollout", "status", "daemonset/testbed-csi", "--timeout="+b.Options.Patience.String()))
}

// RemoveCSI removes the driver and its volumes, once their claims are gone.
func (b *Bed) RemoveCSI(ctx context.Context) error {
	via, timeout := b.Nodes[0], "--timeout="+b.Options.Patience.String()
	return InTurn(ctx,
		b.KubectlStep(via, "delete", "pv", "-l", "driver="+csiDriver, timeout),
		b.KubectlStep(via, "delete", "volumeattachments", "--all", timeout),
		b.KubectlStep(via, "delete", "-f", path.Join(testbed.SharedDir, csiFile), timeout))
}

func VolumeSize() corev1.ResourceList {
	return corev1.ResourceList{corev1.ResourceStorage: resource.MustParse("1Gi")}
}

// CSIVolume is a volume of the driver that is reserved for a claim.
func CSIVolume(namespace, claim string) *corev1.PersistentVolume {
	name := namespace + "-" + claim
	return &corev1.PersistentVolume{
		ObjectMeta: metav1.ObjectMeta{Name: name, Labels: map[string]string{"driver": csiDriver}},
		Spec: corev1.PersistentVolumeSpec{
			Capacity: VolumeSize(), StorageClassName: CSIClass,
			AccessModes:            []corev1.PersistentVolumeAccessMode{corev1.ReadWriteOnce},
			ClaimRef:               &corev1.ObjectReference{Namespace: namespace, Name: claim},
			PersistentVolumeSource: corev1.PersistentVolumeSource{CSI: &corev1.CSIPersistentVolumeSource{Driver: csiDriver, VolumeHandle: name}},
		},
	}
}
