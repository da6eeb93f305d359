package once

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/mootkube/moot/node/fence"
)

// A leader's request to replace a pod may still be in flight for replaceWithin after the node has
// returned. The request fails if the pod has changed, so the node first writes admittedAnnotation.
const (
	replaceWithin      = time.Minute
	admittedAnnotation = "moot.local/admitted-at"
)

var errGone = errors.New("the pod was deleted or replaced")

// Admit returns nil when a sandbox or container of the pod may be created. It waits instead of
// failing, since the kubelet would back off.
func (p *Pods) Admit(ctx context.Context, namespace, name, uid string) error {
	pod, err := p.lookUp(ctx, namespace, name, uid)
	if err != nil || !isOnce(pod) {
		return err
	}
	if err := p.adoptAll(); err != nil {
		return err
	}
	for !p.cfg.Locks.mayRun(uid) {
		wait := p.awaitThaw
		if p.cfg.Locks.needsGrant(uid) {
			wait = p.acquire
		}
		if err := wait(ctx, pod); err != nil {
			return err
		}
		if now := p.cached(identityOf(pod), uid); now != nil && !isOnce(now) {
			return nil
		}
	}
	return fence.Ensure(ctx, p.cfg.Binary, p.cfg.Locks.cfg.FenceDir)
}

// awaitThaw returns when the pod is no longer frozen.
func (p *Pods) awaitThaw(ctx context.Context, pod *corev1.Pod) error {
	changed, cancel := p.cfg.Locks.changed.Add()
	defer cancel()
	for slices.Contains(p.cfg.Locks.Frozen(), string(pod.UID)) {
		select {
		case <-changed:
		case <-time.After(syncEvery):
		case <-ctx.Done():
			return fmt.Errorf("the pod is frozen: %s", p.whyNoLease())
		}
	}
	return nil
}

// lookUp finds a pod. This informer may be behind the kubelet's. For a pod that needs a lock,
// lookUp waits for the informer, because sync would otherwise free the lock.
func (p *Pods) lookUp(ctx context.Context, namespace, name, uid string) (*corev1.Pod, error) {
	changed, cancel := p.changed.Add()
	defer cancel()
	for {
		if pod := p.cached(namespace+"/"+name, uid); pod != nil {
			return pod, nil
		}
		if pod, err := p.get(ctx, namespace, name, uid); err != nil || !isOnce(pod) {
			return pod, err
		}
		select {
		case <-changed:
		case <-time.After(syncEvery):
		}
	}
}

// get reads the newest state of a pod.
func (p *Pods) get(ctx context.Context, namespace, name, uid string) (*corev1.Pod, error) {
	pod, err := p.cfg.Client.CoreV1().Pods(namespace).Get(ctx, name, metav1.GetOptions{})
	if apierrors.IsNotFound(err) || err == nil && (string(pod.UID) != uid || pod.Spec.NodeName != p.cfg.Node) {
		return nil, errGone
	}
	return pod, err
}

// acquire locks the pod's identity. It also returns when the pod no longer needs the lock.
func (p *Pods) acquire(ctx context.Context, pod *corev1.Pod) error {
	lock := p.lockOf(pod)
	err := p.awaitGrant(ctx, pod, lock)
	if err == nil && p.cfg.Locks.returnedWithin(replaceWithin) {
		patch := fmt.Appendf(nil, `{"metadata":{"uid":%q,"annotations":{%q:%q}}}`, pod.UID, admittedAnnotation, time.Now().UTC().Format(time.RFC3339Nano))
		_, err = p.cfg.Client.CoreV1().Pods(pod.Namespace).Patch(ctx, pod.Name, types.MergePatchType, patch, metav1.PatchOptions{}, "status")
	}
	if err == nil {
		// The primary side may have replaced the pod and taken its volumes while this node was away.
		var now *corev1.Pod
		if now, err = p.get(ctx, pod.Namespace, pod.Name, lock.UID); err == nil && (hasEnded(now) || now.DeletionTimestamp != nil) {
			err = errGone
		}
	}
	if err != nil && !p.cfg.Locks.needsGrant(lock.UID) {
		err = errors.Join(err, p.cfg.Locks.release(lock.UID))
	}
	return err
}

func (p *Pods) awaitGrant(ctx context.Context, pod *corev1.Pod, lock fence.Pod) error {
	locks := p.cfg.Locks
	granted, cancel := locks.changed.Add()
	defer cancel()
	givenUp, pinnedOn := p.checkPins(ctx, pod)
	locks.want(lock, givenUp)
	defer locks.withdraw(lock.UID)
	defer p.setWaiting(lock.Identity, "")
	p.cfg.Component.Hurry()
	tick := time.NewTicker(syncEvery)
	defer tick.Stop()
	for reported := ""; ; {
		side := p.cfg.Component.Status()
		if !side.Enforced {
			if err := locks.update(func(s *fence.State) { locks.grantLocked(s, lock.Identities()) }); err != nil {
				return err
			}
		}
		switch now := p.cached(lock.Identity, lock.UID); {
		case now == nil || now.DeletionTimestamp != nil:
			return errGone
		case !isOnce(now) || locks.mayRun(lock.UID):
			return nil
		}
		select {
		case <-granted:
		case <-ctx.Done():
			return fmt.Errorf("the pod must not run twice, and waits: %s", whyWaiting(side, lock, pinnedOn))
		case <-tick.C:
			if now := p.cached(lock.Identity, lock.UID); now != nil {
				lock.Claims = claimLocks(now)
			}
			givenUp, pinnedOn = p.checkPins(ctx, pod)
			locks.want(lock, givenUp)
			if why := whyWaiting(side, lock, pinnedOn); why != reported {
				p.setWaiting(lock.Identity, why)
				p.events.Eventf(pod, corev1.EventTypeWarning, "WaitsForPrimary", "The pod must not run twice, and waits: %s", why)
				reported = why
			}
		}
	}
}
