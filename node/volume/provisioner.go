package volume

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/client-go/informers"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/tools/cache"
	"k8s.io/client-go/util/workqueue"
	"sigs.k8s.io/sig-storage-lib-external-provisioner/v13/controller"

	"github.com/mootkube/moot/sched/kube"
)

// Name is how StorageClasses name the provisioner.
const Name = "moot/local-path"

// Provisioner creates and removes the volumes of one node.
type Provisioner struct {
	cfg    Config
	client kubernetes.Interface
}

// New returns a provisioner. It starts nothing.
func New(cfg Config) (*Provisioner, error) {
	if err := cfg.Validate(); err != nil {
		return nil, fmt.Errorf("check volume settings: %w", err)
	}
	client, err := kube.Client(cfg.Kubeconfig)
	if err != nil {
		return nil, err
	}
	return &Provisioner{cfg: cfg, client: client}, nil
}

// Run serves claims until ctx ends, and then returns nil.
func (p *Provisioner) Run(ctx context.Context) error {
	if err := os.MkdirAll(p.cfg.Dir, 0o700); err != nil {
		return fmt.Errorf("create volume directory: %w", err)
	}
	shared := informers.NewSharedInformerFactory(p.client, controller.DefaultResyncPeriod)
	volumes := shared.Core().V1().PersistentVolumes().Informer()
	ctrl := controller.NewProvisionController(ctx, newLimitedClient(p.client), Name, p,
		controller.ClaimsInformer(shared.Core().V1().PersistentVolumeClaims().Informer()),
		controller.VolumesInformer(volumes),
		controller.ClassesInformer(shared.Storage().V1().StorageClasses().Informer()),
		// A PersistentVolume that is deleted before its claim stays until its data
		// is deleted too. Volumes of earlier versions get the finalizer as well.
		controller.AddFinalizer(true),
		controller.LeaderElection(false),
		controller.MetricsPort(0),
		controller.Threadiness(2),
		controller.FailedProvisionThreshold(0),
		controller.FailedDeleteThreshold(0),
		// Creating a directory can fail for temporary reasons, such as a full disk.
		controller.RateLimiter(workqueue.NewTypedItemExponentialFailureRateLimiter[string](time.Second, time.Minute)),
	)
	if _, err := volumes.AddEventHandler(cache.ResourceEventHandlerFuncs{DeleteFunc: func(obj any) { p.deleted(ctx, obj) }}); err != nil {
		return fmt.Errorf("watch volumes: %w", err)
	}
	recorder := kube.Recorder(ctx, p.client, Name, p.cfg.NodeName)
	coord, err := newCoordinator(p.cfg, p.client, shared, recorder)
	if err != nil {
		return fmt.Errorf("watch claims: %w", err)
	}
	shared.Start(ctx.Done())
	defer shared.Shutdown()
	shared.WaitForCacheSync(ctx.Done())
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { coord.run(ctx) })
	ctrl.Run(ctx)
	return nil
}

// deleted removes the data of a deleted PersistentVolume. Usually the controller has done that
// already. The exception is a volume whose deletion began under an earlier version: it has no
// finalizer and cannot get one.
func (p *Provisioner) deleted(ctx context.Context, obj any) {
	pv, ok := obj.(*corev1.PersistentVolume)
	if !ok || pv.Annotations[provisionedBy] != Name || !toDelete(pv) || !p.ShouldDelete(ctx, pv) {
		return
	}
	if err := p.Delete(ctx, pv); err != nil {
		p.cfg.Log.Warn("data of a deleted volume stays, remove it by hand", "pv", pv.Name, "dir", pv.Spec.Local.Path, "err", err)
	}
}

// ShouldProvision implements [controller.Qualifier]: claims of pods on this node.
func (p *Provisioner) ShouldProvision(_ context.Context, claim *corev1.PersistentVolumeClaim) bool {
	return claim.Annotations[selectedNode] == p.cfg.NodeName
}

// ShouldDelete implements [controller.DeletionGuard]: volumes on this node.
func (p *Provisioner) ShouldDelete(_ context.Context, pv *corev1.PersistentVolume) bool {
	return ownVolume(pv, p.cfg.NodeName)
}

// Provision implements [controller.Provisioner]. It reuses a directory from an interrupted attempt.
func (p *Provisioner) Provision(_ context.Context, opts controller.ProvisionOptions) (*corev1.PersistentVolume, controller.ProvisioningState, error) {
	if opts.SelectedNodeName != p.cfg.NodeName {
		return nil, controller.ProvisioningFinished, &controller.IgnoredError{Reason: "the pod is not on node " + p.cfg.NodeName}
	}
	if err := refusal(opts.PVC); err != nil {
		return nil, controller.ProvisioningFinished, err
	}
	name, err := dirName(opts.PVName, opts.PVC)
	if err != nil {
		return nil, controller.ProvisioningFinished, err
	}
	if err := makeDir(p.cfg.Dir, name); err != nil {
		return nil, controller.ProvisioningFinished, fmt.Errorf("create volume: %w", err)
	}
	p.cfg.Log.Info("volume created", "pv", opts.PVName, "claim", opts.PVC.Namespace+"/"+opts.PVC.Name)
	return buildVolume(opts, p.cfg.NodeName, filepath.Join(p.cfg.Dir, name)), controller.ProvisioningFinished, nil
}

// Delete implements [controller.Provisioner].
func (p *Provisioner) Delete(_ context.Context, pv *corev1.PersistentVolume) error {
	if !ownVolume(pv, p.cfg.NodeName) {
		return &controller.IgnoredError{Reason: "the volume is not on node " + p.cfg.NodeName}
	}
	name, err := dirOf(pv, p.cfg.Dir)
	if err != nil {
		return err
	}
	if _, err := os.Lstat(filepath.Join(p.cfg.Dir, name)); errors.Is(err, fs.ErrNotExist) {
		return nil // an earlier attempt removed it
	}
	mountinfo, err := os.ReadFile("/proc/self/mountinfo")
	if err != nil {
		return fmt.Errorf("read mounts: %w", err)
	}
	if mounts := mountedUnder(string(mountinfo), filepath.Join(p.cfg.Dir, name)); len(mounts) > 0 {
		return &controller.VolumeInUseError{Reason: fmt.Sprintf("%s is mounted inside the volume", mounts[0])}
	}
	if err := removeDir(p.cfg.Dir, name); err != nil {
		return fmt.Errorf("remove volume: %w", err)
	}
	p.cfg.Log.Info("volume removed", "pv", pv.Name)
	return nil
}

// makeDir creates the directory name in base. It is open to all users, because a pod may run as any
// user. On the host, the parent's mode protects it.
func makeDir(base, name string) error {
	root, err := os.OpenRoot(base)
	if err != nil {
		return err
	}
	defer root.Close() //nolint:errcheck // nothing was written through it
	if err := root.Mkdir(name, 0o777); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	info, err := root.Lstat(name)
	if err != nil {
		return err
	}
	if !info.IsDir() {
		return fmt.Errorf("%s exists and is not a directory", name)
	}
	// The umask restricts Mkdir's mode.
	return root.Chmod(name, 0o777)
}

// removeDir removes the directory name in base with its contents, without following symbolic links.
// A missing directory is not an error.
func removeDir(base, name string) error {
	root, err := os.OpenRoot(base)
	if err != nil {
		return err
	}
	defer root.Close() //nolint:errcheck // nothing was written through it
	return root.RemoveAll(name)
}
