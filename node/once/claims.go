package once

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/mootkube/moot/gossip/primary"
	"github.com/mootkube/moot/node/fence"
	"github.com/mootkube/moot/sched/partition"
)

const readClaimWithin = 2 * time.Second

// claimLocks returns the identities of a pod's exclusive claims, for [fence.Pod]. The second slash
// keeps them apart from the names of pods.
func claimLocks(pod *corev1.Pod) string {
	var identities []string
	for _, name := range partition.ExclusiveClaims(pod) {
		identities = append(identities, pod.Namespace+"/pvc/"+name)
	}
	return strings.Join(identities, " ")
}

func (p *Pods) lockOf(pod *corev1.Pod) fence.Pod {
	uid := string(pod.UID)
	return fence.Pod{UID: uid, Identity: identityOf(pod), Claims: claimLocks(pod), Cgroup: p.cfg.Locks.findCgroup(uid)}
}

// claimID returns a claim as NAME=UID, the form in which a pin lists it.
func (p *Pods) claimID(ctx context.Context, namespace, name string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, readClaimWithin)
	defer cancel()
	claim, err := p.cfg.Client.CoreV1().PersistentVolumeClaims(namespace).Get(ctx, name, metav1.GetOptions{})
	if err != nil {
		return "", err
	}
	return name + "=" + string(claim.UID), nil
}

func (p *Pods) newPin(ctx context.Context, pod *corev1.Pod) (primary.Pin, error) {
	var claims []string
	for _, name := range partition.PinnedBy(pod) {
		id, err := p.claimID(ctx, pod.Namespace, name)
		if err != nil {
			return primary.Pin{}, fmt.Errorf("pin pod %s: %w", identityOf(pod), err)
		}
		claims = append(claims, id)
	}
	return primary.Pin{Identity: identityOf(pod), UID: string(pod.UID), Claims: strings.Join(claims, ",")}, nil
}

func asksForPin(pod *corev1.Pod) bool {
	return isOnce(pod) && !hasEnded(pod) && len(partition.PinnedBy(pod)) > 0 && len(partition.ExclusiveClaims(pod)) == 0
}

// syncPins asks for the pins that the pods' annotations call for, and reports changes in Events.
func (p *Pods) syncPins(ctx context.Context) error {
	relied, known := p.cfg.Locks.pins()
	var wanted []primary.Pin
	var errs []error
	for _, obj := range p.informer.GetStore().List() {
		pod := obj.(*corev1.Pod)
		p.reportPin(pod, pinsPod(relied, string(pod.UID)))
		if !asksForPin(pod) {
			continue
		}
		if i := slices.IndexFunc(known, func(pin primary.Pin) bool { return pin.UID == string(pod.UID) }); i >= 0 {
			wanted = append(wanted, known[i])
		} else if pin, err := p.newPin(ctx, pod); err == nil {
			wanted = append(wanted, pin)
		} else if !apierrors.IsNotFound(err) {
			errs = append(errs, err)
		}
	}
	p.announced = relied
	slices.SortFunc(wanted, func(a, b primary.Pin) int { return cmp.Compare(a.UID, b.UID) })
	if p.cfg.Locks.wantPins(wanted) {
		p.cfg.Component.Hurry()
	}
	return errors.Join(errs...)
}

func (p *Pods) reportPin(pod *corev1.Pod, pinned bool) {
	switch was := pinsPod(p.announced, string(pod.UID)); {
	case pinned && !was:
		p.events.Eventf(pod, corev1.EventTypeNormal, "Pinned", "Its volumes are on node %s, so it keeps running there on any side of a partition.", p.cfg.Node)
	case was && !pinned && isOnce(pod) && !hasEnded(pod):
		p.events.Event(pod, corev1.EventTypeNormal, "Unpinned", "It runs only on the primary side from now on.")
	}
}

// checkPins sorts the pins of earlier pods with this pod's name. A pin is given up if one of its
// claims was deleted. checkPins returns the UIDs of those, and the nodes of the others.
func (p *Pods) checkPins(ctx context.Context, pod *corev1.Pod) (givenUp, nodes []string) {
	isDeleted := func(id string) bool {
		name, _, _ := strings.Cut(id, "=")
		now, err := p.claimID(ctx, pod.Namespace, name)
		return apierrors.IsNotFound(err) || err == nil && now != id
	}
	for _, pinned := range p.cfg.Component.Pins(identityOf(pod)) {
		for _, pin := range pinned.Pins {
			if slices.ContainsFunc(strings.Split(pin.Claims, ","), isDeleted) {
				givenUp = append(givenUp, pin.UID)
			} else if pinned.Name != p.cfg.Node {
				nodes = append(nodes, pinned.Name)
			}
		}
	}
	return givenUp, nodes
}
