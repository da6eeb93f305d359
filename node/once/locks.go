package once

import (
	"slices"
	"sync"
	"time"

	"github.com/mootkube/moot/gossip/primary"
	"github.com/mootkube/moot/gossip/wake"
	"github.com/mootkube/moot/node/fence"
)

// Locks tracks the identities that this node holds and wants. It is the node's [primary.Fence] and
// the only writer of the fence's state.
type Locks struct {
	dir     string
	lease   time.Duration
	now     func() time.Duration
	changed wake.All // fires when the pods in state change

	mu     sync.Mutex
	state  fence.State
	wanted map[string]fence.Pod // by UID
	leased time.Duration        // since when this daemon has had a lease without a gap; 0: never
}

// OpenLocks loads the state that an earlier daemon left in the fence's directory.
func OpenLocks(dir string, lease time.Duration, reset fence.Reset) (*Locks, error) {
	state, err := fence.Load(dir)
	if err != nil {
		return nil, err
	}
	state.Reset = reset
	return &Locks{dir: dir, lease: lease, now: fence.Now, state: state, wanted: map[string]fence.Pod{}}, nil
}

// update changes the state, first on disk for the fence and then in memory. If the lease has
// expired, it revokes the pods before the change, so that no change can revive them.
func (l *Locks) update(change func(*fence.State)) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	next := l.currentLocked()
	change(&next)
	if len(next.Pods)+len(l.state.Pods) > 0 {
		samePods := slices.Equal(next.Pods, l.state.Pods)
		if samePods && next.Armed == l.state.Armed && next.Deadline == l.state.Deadline {
			return nil
		}
		if err := fence.Save(l.dir, next); err != nil {
			return err
		}
		if !samePods {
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
			r.Held = append(r.Held, pod.Identity)
		}
	}
	for _, pod := range l.wanted {
		r.Wanted = append(r.Wanted, pod.Identity)
	}
	r.Disarmed = !s.Armed
	r.StopsWithin = s.Reset.StopsWithin(max(l.lease, s.Deadline-l.now()))
}

// Renew implements [primary.Fence].
func (l *Locks) Renew(start time.Duration, granted []string) error {
	return l.update(func(s *fence.State) {
		if deadline := start + l.lease; l.now() < deadline {
			if l.leased == 0 || s.Expired(l.now()) {
				l.leased = l.now()
			}
			s.Armed, s.Deadline = true, deadline
			l.grantLocked(s, granted)
		}
	})
}

// Disarm implements [primary.Fence].
func (l *Locks) Disarm(granted []string) error {
	return l.update(func(s *fence.State) {
		s.Armed, s.Deadline = false, 0
		l.grantLocked(s, granted)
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
	return fence.Save(l.dir, l.currentLocked())
}

// grantLocked gives each identity to one of the pods that want it.
func (l *Locks) grantLocked(s *fence.State, granted []string) {
	for uid, pod := range l.wanted {
		if slices.Contains(granted, pod.Identity) && !slices.ContainsFunc(s.Pods, func(p fence.Pod) bool { return p.Identity == pod.Identity && holds(p) }) {
			s.Pods = append(slices.DeleteFunc(s.Pods, hasUID(uid)), pod)
		}
	}
}

func hasUID(uid string) func(fence.Pod) bool { return func(p fence.Pod) bool { return p.UID == uid } }

// want asks for a pod's identity until cancel is called.
func (l *Locks) want(pod fence.Pod) (cancel func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.wanted[pod.UID] = pod
	return func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		delete(l.wanted, pod.UID)
	}
}

// mayRun reports whether a pod has its identity and the node its lease.
func (l *Locks) mayRun(uid string) bool {
	return slices.ContainsFunc(l.current().Pods, func(p fence.Pod) bool { return p.UID == uid && !p.Revoked })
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
		if !slices.ContainsFunc(s.Pods, hasUID(pod.UID)) {
			s.Pods = append(s.Pods, pod)
		}
	})
}

// release removes a pod from the fence and frees its identity.
func (l *Locks) release(uid string) error {
	return l.update(func(s *fence.State) { s.Pods = slices.DeleteFunc(s.Pods, hasUID(uid)) })
}

// AtRisk lists the pods that the fence will kill if the daemon stays down.
func (l *Locks) AtRisk() (identities []string) {
	s := l.current()
	for _, pod := range s.Pods {
		if s.Armed && !pod.Revoked {
			identities = append(identities, pod.Identity)
		}
	}
	return identities
}
