package volume

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	storagev1 "k8s.io/api/storage/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/informers"
	"k8s.io/client-go/kubernetes"
	corelisters "k8s.io/client-go/listers/core/v1"
	storagelisters "k8s.io/client-go/listers/storage/v1"
	"k8s.io/client-go/tools/cache"
	"k8s.io/client-go/tools/record"
	"sigs.k8s.io/sig-storage-lib-external-provisioner/v13/util"

	"github.com/mootkube/moot/gossip/wake"
)

const (
	provisionedBy = "pv.kubernetes.io/provisioned-by"
	// storageProvisioner is the annotation with which the controllers ask for a
	// volume.
	storageProvisioner = "volume.kubernetes.io/storage-provisioner"
	// finalizer keeps a PersistentVolume until its data is deleted.
	finalizer = "external-provisioner.volume.kubernetes.io/finalizer"

	// checkEvery is the coordinator's resync interval.
	checkEvery = 5 * time.Second
	// goneAfter is how long a Node must be missing before its volumes are given up. A live node
	// cleans up its own volumes sooner.
	goneAfter = 15 * time.Second
	// silentAfter is how long a node may be not ready before its pending claims go to another node.
	silentAfter = time.Minute
	// warnEvery is how often the Event on a pending claim is repeated. Events last an hour.
	warnEvery = 30 * time.Minute
)

// coordinator does the cluster-wide work. It chooses nodes for claims that have no pod yet, and
// handles the claims and volumes of nodes that are gone. It runs on every node, but only one is
// active: see [isCoordinator].
type coordinator struct {
	node    string
	client  kubernetes.Interface
	log     *slog.Logger
	events  record.EventRecorder
	now     func() time.Time
	changed wake.Signal // holds one entry after a change

	nodes   corelisters.NodeLister
	claims  corelisters.PersistentVolumeClaimLister
	volumes corelisters.PersistentVolumeLister
	classes storagelisters.StorageClassLister

	// Each check rebuilds these maps, which drops the entries of deleted objects.
	gone, silent map[string]time.Time    // by node of a claim or volume: when it went missing, or became not ready
	warned       map[types.UID]time.Time // when a pending claim last got an Event
}

func newCoordinator(cfg Config, client kubernetes.Interface, shared informers.SharedInformerFactory, events record.EventRecorder) (*coordinator, error) {
	c := &coordinator{
		node: cfg.NodeName, client: client, log: cfg.Log, events: events, now: time.Now, changed: wake.New(),
		nodes:   shared.Core().V1().Nodes().Lister(),
		claims:  shared.Core().V1().PersistentVolumeClaims().Lister(),
		volumes: shared.Core().V1().PersistentVolumes().Lister(),
		classes: shared.Storage().V1().StorageClasses().Lister(),
	}
	wake := c.changed.Fire
	_, err := shared.Core().V1().PersistentVolumeClaims().Informer().AddEventHandler(cache.ResourceEventHandlerFuncs{
		AddFunc: func(any) { wake() }, UpdateFunc: func(any, any) { wake() },
	})
	return c, err
}

// run works until ctx ends.
func (c *coordinator) run(ctx context.Context) {
	tick := time.NewTicker(checkEvery)
	defer tick.Stop()
	for {
		if err := c.check(ctx); err != nil && ctx.Err() == nil {
			c.log.Warn("cannot handle unplaced claims or volumes of missing nodes, retrying", "err", err)
		}
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		case <-c.changed:
		}
	}
}

// check does one pass, if this node is the active coordinator.
func (c *coordinator) check(ctx context.Context) error {
	all, err := c.list()
	if err != nil || !isCoordinator(c.node, all.nodes) {
		c.gone, c.silent, c.warned = nil, nil, nil
		return err
	}
	c.watchNodes(all)
	var errs []error
	for _, pv := range all.volumes {
		if pv.Annotations[provisionedBy] == Name && toDelete(pv) && c.lasts(c.gone, nodeOf(pv), goneAfter) {
			errs = append(errs, c.deleteVolume(ctx, pv))
		}
	}
	warned := c.warned
	c.warned = map[types.UID]time.Time{}
	for _, claim := range all.claims {
		if at, ok := warned[claim.UID]; ok && c.now().Sub(at) < warnEvery {
			c.warned[claim.UID] = at
		}
		if class := all.waitsFor(claim); class != nil {
			errs = append(errs, c.checkClaim(ctx, claim, class, all))
		}
	}
	return errors.Join(errs...)
}

// objects are the input of one pass.
type objects struct {
	nodes   []*corev1.Node
	claims  []*corev1.PersistentVolumeClaim
	volumes []*corev1.PersistentVolume
	classes map[string]*storagev1.StorageClass // of this provisioner, by name
}

func (c *coordinator) list() (all objects, err error) {
	if all.nodes, err = c.nodes.List(labels.Everything()); err != nil {
		return all, err
	}
	if all.claims, err = c.claims.List(labels.Everything()); err != nil {
		return all, err
	}
	if all.volumes, err = c.volumes.List(labels.Everything()); err != nil {
		return all, err
	}
	classes, err := c.classes.List(labels.Everything())
	all.classes = map[string]*storagev1.StorageClass{}
	for _, class := range classes {
		if class.Provisioner == Name {
			all.classes[class.Name] = class
		}
	}
	return all, err
}

// waitsFor returns the class of a claim that waits for a volume of this
// provisioner, else nil.
func (all *objects) waitsFor(claim *corev1.PersistentVolumeClaim) *storagev1.StorageClass {
	class := all.classes[util.GetPersistentVolumeClaimClass(claim)]
	if class == nil || claim.Spec.VolumeName != "" || claim.DeletionTimestamp != nil {
		return nil
	}
	for _, pv := range all.volumes {
		if pv.Spec.ClaimRef != nil && pv.Spec.ClaimRef.UID == claim.UID {
			return nil // it is about to be bound
		}
	}
	return class
}

// hasFree reports whether the class has an available, manually created volume. A claim that this
// provisioner cannot serve may still bind to it.
func (all *objects) hasFree(class *storagev1.StorageClass) bool {
	return slices.ContainsFunc(all.volumes, func(pv *corev1.PersistentVolume) bool {
		return pv.Spec.StorageClassName == class.Name && pv.Status.Phase == corev1.VolumeAvailable
	})
}

// watchNodes records since when nodes are missing or not ready.
func (c *coordinator) watchNodes(all objects) {
	ready := map[string]bool{}
	for _, node := range all.nodes {
		ready[node.Name] = isReady(node)
	}
	gone, silent := map[string]time.Time{}, map[string]time.Time{}
	note := func(node string) {
		since, before := gone, c.gone
		switch up, exists := ready[node]; {
		case up || node == "":
			return
		case exists:
			since, before = silent, c.silent
		}
		if at, ok := before[node]; ok {
			since[node] = at
		} else {
			since[node] = c.now()
		}
	}
	for _, pv := range all.volumes {
		note(nodeOf(pv))
	}
	for _, claim := range all.claims {
		note(claim.Annotations[selectedNode])
	}
	c.gone, c.silent = gone, silent
}

func (c *coordinator) lasts(since map[string]time.Time, node string, long time.Duration) bool {
	at, ok := since[node]
	return ok && c.now().Sub(at) >= long
}

// checkClaim selects a node for a pending claim, or records an Event on why it is pending.
func (c *coordinator) checkClaim(ctx context.Context, claim *corev1.PersistentVolumeClaim, class *storagev1.StorageClass, all objects) error {
	selected := claim.Annotations[selectedNode]
	if selected != "" && !c.lasts(c.gone, selected, goneAfter) && !c.lasts(c.silent, selected, silentAfter) {
		return nil // that node's provisioner serves it or reports the error
	}
	asked := claim.Annotations[storageProvisioner] == Name
	if err := refusal(claim); err != nil {
		if asked || !all.hasFree(class) {
			c.warn(claim, err.Error())
		}
		return nil
	}
	if class.VolumeBindingMode != nil && *class.VolumeBindingMode == storagev1.VolumeBindingWaitForFirstConsumer {
		if selected == "" {
			return nil // the scheduler chooses
		}
		return c.place(ctx, claim, "")
	}
	if !asked {
		return nil // it may get a volume that exists
	}
	node, err := chooseNode(class, all.nodes, all.volumes)
	if err != nil {
		c.warn(claim, err.Error())
		return nil
	}
	return c.place(ctx, claim, node)
}

// place annotates a claim with the node that creates its volume. If node is "", the scheduler
// chooses again.
func (c *coordinator) place(ctx context.Context, claim *corev1.PersistentVolumeClaim, node string) error {
	before := claim.Annotations[selectedNode]
	claim = claim.DeepCopy()
	if node == "" {
		delete(claim.Annotations, selectedNode)
	} else {
		metav1.SetMetaDataAnnotation(&claim.ObjectMeta, selectedNode, node)
	}
	_, err := c.client.CoreV1().PersistentVolumeClaims(claim.Namespace).Update(ctx, claim, metav1.UpdateOptions{})
	if apierrors.IsConflict(err) || apierrors.IsNotFound(err) {
		return nil // the claim has changed; the next check sees it
	}
	if err != nil {
		return fmt.Errorf("place claim %s/%s: %w", claim.Namespace, claim.Name, err)
	}
	if before != "" {
		c.events.Eventf(claim, corev1.EventTypeNormal, "Provisioning", "Node %s is gone, another one is chosen", before)
	}
	return nil
}

// warn records an Event on why a claim is pending.
func (c *coordinator) warn(claim *corev1.PersistentVolumeClaim, why string) {
	if _, ok := c.warned[claim.UID]; ok {
		return
	}
	c.warned[claim.UID] = c.now()
	c.events.Event(claim, corev1.EventTypeWarning, "ProvisioningFailed", why)
}

// deleteVolume removes a PersistentVolume whose node, and so its data, is gone.
func (c *coordinator) deleteVolume(ctx context.Context, pv *corev1.PersistentVolume) error {
	volumes := c.client.CoreV1().PersistentVolumes()
	err := volumes.Delete(ctx, pv.Name, metav1.DeleteOptions{Preconditions: &metav1.Preconditions{UID: &pv.UID}})
	if err == nil && slices.Contains(pv.Finalizers, finalizer) {
		patch := fmt.Appendf(nil, `{"metadata":{"uid":%q,"$deleteFromPrimitiveList/finalizers":[%q]}}`, pv.UID, finalizer)
		_, err = volumes.Patch(ctx, pv.Name, types.StrategicMergePatchType, patch, metav1.PatchOptions{})
	}
	if apierrors.IsNotFound(err) || apierrors.IsConflict(err) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("delete volume %s of missing node %s: %w", pv.Name, nodeOf(pv), err)
	}
	c.log.Info("volume removed, its node is gone", "pv", pv.Name, "node", nodeOf(pv))
	return nil
}
