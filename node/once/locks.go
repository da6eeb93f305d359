package once

import (
	"slices"
	"sync"
	"time"

	"github.com/mootkube/moot/gossip/primary"
	"github.com/mootkube/moot/gossip/wake"
	"github.com/mootkube/moot/node/fence"
)

// LocksConfig configures [Locks].
type LocksConfig struct {
	FenceDir string // a reboot clears it
	PinsFile string // survives a reboot
	Lease    time.Duration
	Reset    fence.Reset
}

// request is a pod that waits for its identity.
type request struct {
	fence.Pod
	givenUp []string // see [primary.Report]
}

// Locks tracks the identities that this node holds and wants. It is the node's [primary.Fence] and
// the only writer of the fence's state.
type Locks struct {
	cfg        LocksConfig
	findCgroup func(uid string) fence.Cgroup
	now        func() time.Duration
	changed    wake.All // fires when the pods in state change or may have been thawed

	mu     sync.Mutex
	state  fence.State
	wanted map[string]request // by UID
	leased time.Duration      // since when this daemon has had a lease without a gap; 0: never
	// These are replaced, never changed in place. Pinned pods are not in state.
	pinned, wantedPins []primary.Pin
}

// OpenLocks loads the state that an earlier daemon left.
func OpenLocks(cfg LocksConfig) (*Locks, error) {
	state, err := fence.Load(cfg.FenceDir)
	if err != nil {
		return nil, err
	}
	pins, err := loadPins(cfg.PinsFile)
	if err != nil {
		return nil, err
	}
	state.Lease, state.Reset, state.FreezeFor = cfg.Lease, cfg.Reset, cfg.Reset.FreezeFor()
	l := &Locks{cfg: cfg, findCgroup: fence.FindCgroup, now: fence.Now, state: state, wanted: map[string]request{}, pinned: pins, wantedPins: pins}
	return l, l.update(l.sparePinnedLocked)
}

// update changes the state, first on disk for the fence and then in memory. If the fence may
// have begun to kill the pods, it revokes them before the change, so that no change can revive them.
func (l *Locks) update(change func(*fence.State)) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.updateLocked(change)
}

func (l *Locks) updateLocked(change func(*fence.State)) error {
	next := l.currentLocked()
	change(&next)
	if len(next.Pods)+len(l.state.Pods) > 0 {
		samePods := slices.Equal(next.Pods, l.state.Pods)
		if samePods && next.Armed == l.state.Armed && next.Deadline == l.state.Deadline {
			return nil
		}
		if err := fence.Save(l.cfg.FenceDir, next); err != nil {
			return err
		}
		if !samePods || l.state.Expired(l.now()) {
			l.changed.Fire()
		}
	}
	l.state = next
	return nil
}

func (l *Locks) current() fence.State {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.currentLocked()
}

func (l *Locks) currentLocked() fence.State {
	s := l.state
	s.Pods = slices.Clone(s.Pods)
	if s.Expired(l.now()) {
		s.LoadRenewed(l.cfg.FenceDir)
	}
	if s.Revokes(l.now()) {
		for i := range s.Pods {
			s.Pods[i].Revoked = true
		}
	}
	return s
}

// holds reports whether a pod blocks its identity for others. A revoked pod does until its
// processes are gone.
func holds(pod fence.Pod) bool { return !pod.Revoked || pod.Cgroup.Populated() }

// Report implements [primary.Fence].
func (l *Locks) Report(r *primary.Report) {
	l.mu.Lock()
	defer l.mu.Unlock()
	s := l.currentLocked()
	for _, pod := range s.Pods {
		if holds(pod) {
			r.Held = append(r.Held, pod.Identities()...)
		}
	}
	for _, pod := range l.wanted {
		r.Wanted = append(r.Wanted, pod.Identities()...)
		r.GivenUp = append(r.GivenUp, pod.givenUp...)
	}
	r.Disarmed, r.Pins = !s.Armed, l.pinsToStoreLocked(s)
	r.StopsWithin = s.Reset.StopsWithin(max(l.cfg.Lease, s.Deadline-l.now()))
}

// Renew implements [primary.Fence].
func (l *Locks) Renew(start time.Duration, granted []string) error {
	return l.update(func(s *fence.State) {
		if deadline := start + l.cfg.Lease; l.now() < deadline {
			l.noteReturnLocked(*s)
			s.Armed, s.Deadline = true, deadline
			l.grantLocked(s, granted)
		}
	})
}

// Disarm implements [primary.Fence].
func (l *Locks) Disarm(granted []string) error {
	return l.update(func(s *fence.State) {
		l.noteReturnLocked(*s)
		s.Armed, s.Deadline = false, 0
		l.grantLocked(s, granted)
	})
}

func (l *Locks) noteReturnLocked(before fence.State) {
	if l.leased == 0 || before.Expired(l.now()) {
		l.leased = l.now()
	}
}

// ReleaseIdle implements [primary.Fence]. A pod without processes has no sandbox, so each of its
// containers has yet to pass [Pods.Admit].
func (l *Locks) ReleaseIdle() error {
	return l.update(func(s *fence.State) {
		s.Pods = slices.DeleteFunc(s.Pods, func(p fence.Pod) bool { return p.Cgroup != "" && !p.Cgroup.Populated() })
	})
}

// Revoke implements [primary.Fence].
func (l *Locks) Revoke() error {
	return l.update(func(s *fence.State) { s.Armed, s.Deadline = true, 0 })
}

// Check implements [primary.Fence].
func (l *Locks) Check() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	return fence.Save(l.cfg.FenceDir, l.currentLocked())
}

// grantLocked gives each name to one of the pods that want it. The pod also needs each of its
// claims, either granted or from a pod that runs here. It takes all or nothing, so two nodes cannot
// block each other.
func (l *Locks) grantLocked(s *fence.State, granted []string) {
	for uid, pod := range l.wanted {
		inUse := slices.ContainsFunc(s.Pods, func(p fence.Pod) bool { return p.Identity == pod.Identity && holds(p) }) ||
			slices.ContainsFunc(l.pinned, func(p primary.Pin) bool { return p.Identity == pod.Identity })
		lacks := func(identity string) bool {
			return !slices.Contains(granted, identity) && !slices.ContainsFunc(s.Pods, func(p fence.Pod) bool {
				return !p.Revoked && slices.Contains(p.Identities(), identity)
			})
		}
		if !inUse && !slices.ContainsFunc(pod.Identities(), lacks) {
			s.Pods = append(slices.DeleteFunc(s.Pods, hasUID(uid)), pod.Pod)
		}
	}
}

func hasUID(uid string) func(fence.Pod) bool { return func(p fence.Pod) bool { return p.UID == uid } }

// want asks for a pod's identity until [Locks.withdraw].
func (l *Locks) want(pod fence.Pod, givenUp []string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.wanted[pod.UID] = request{Pod: pod, givenUp: givenUp}
}

func (l *Locks) withdraw(uid string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.wanted, uid)
}

// mayRun reports whether a pod is pinned or runs under the lease.
func (l *Locks) mayRun(uid string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return pinsPod(l.pinned, uid) || l.runs(l.currentLocked(), uid)
}

// runs reports whether a pod has its identity and the node its lease.
func (l *Locks) runs(s fence.State, uid string) bool {
	return !s.Expired(l.now()) && slices.ContainsFunc(s.Pods, isLive(uid))
}

// Frozen returns the UIDs of the pods that wait for a new lease.
func (l *Locks) Frozen() (uids []string) {
	s := l.current()
	for _, pod := range s.Pods {
		if l.standingOf(s, pod) == frozen {
			uids = append(uids, pod.UID)
		}
	}
	return uids
}

// standing is what the fence does with a pod.
type standing int

const (
	running standing = iota
	frozen
	killed
)

func (l *Locks) standingOf(s fence.State, pod fence.Pod) standing {
	switch {
	case pod.Revoked:
		return killed
	case s.Expired(l.now()):
		return frozen
	}
	return running
}

// needsGrant reports whether a pod has neither a pin nor its identity. A frozen pod has its identity.
func (l *Locks) needsGrant(uid string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return !pinsPod(l.pinned, uid) && !slices.ContainsFunc(l.currentLocked().Pods, isLive(uid))
}

func isLive(uid string) func(fence.Pod) bool {
	return func(p fence.Pod) bool { return p.UID == uid && !p.Revoked }
}

// revoke makes the fence kill a pod.
func (l *Locks) revoke(uid string) error {
	return l.update(func(s *fence.State) {
		if i := slices.IndexFunc(s.Pods, hasUID(uid)); i >= 0 {
			s.Pods[i].Revoked = true
		}
	})
}

// returnedWithin reports whether the node may have counted as fenced less than d ago.
func (l *Locks) returnedWithin(d time.Duration) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.leased != 0 && l.now()-l.leased < d
}

// adopt adds a pod that is already running without a grant to the fence.
func (l *Locks) adopt(pod fence.Pod) error {
	return l.update(func(s *fence.State) {
		if !slices.ContainsFunc(s.Pods, hasUID(pod.UID)) && !pinsPod(l.pinned, pod.UID) {
			s.Pods = append(s.Pods, pod)
		}
	})
}

// setClaims changes the claims of a pod that already has its name.
func (l *Locks) setClaims(uid, claims string) error {
	return l.update(func(s *fence.State) {
		if i := slices.IndexFunc(s.Pods, hasUID(uid)); i >= 0 {
			s.Pods[i].Claims = claims
		}
	})
}

// release removes a pod from the fence and frees its identity.
func (l *Locks) release(uid string) error {
	return l.update(func(s *fence.State) { s.Pods = slices.DeleteFunc(s.Pods, hasUID(uid)) })
}

// AtRisk lists the pods that the fence will stop if the daemon stays down.
func (l *Locks) AtRisk() (identities []string) {
	s := l.current()
	for _, pod := range s.Pods {
		if s.Armed && !pod.Revoked {
			identities = append(identities, pod.Identity)
		}
	}
	return identities
}
