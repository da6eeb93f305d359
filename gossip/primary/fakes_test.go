package primary

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"
)

const (
	testLease    = 10 * time.Second
	testIdentity = "db-0"
)

var testPin = Pin{Identity: testIdentity, UID: "first"}

// memoryFence guards one identity. Its pod starts with the grant, is frozen without a lease, and dies
// when it is revoked.
type memoryFence struct {
	clock   func() time.Duration
	started func() // called without the lock

	mu                       sync.Mutex
	wants, runs, armed       bool
	wantsPin, pinned, frozen bool
	deadline                 time.Duration
	freezes, kills           int
}

// with applies any lease expiry and then calls use, holding the lock.
func (f *memoryFence) with(use func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.runs && f.armed && !f.pinned && f.clock() >= f.deadline {
		f.runs, f.frozen = false, true
		f.freezes++
	}
	use()
}

func (f *memoryFence) Report(r *Report) {
	f.with(func() {
		if f.pinned || f.runs && f.wantsPin {
			r.Pins = []Pin{testPin}
		}
		switch r.Disarmed = !f.armed; {
		case f.pinned:
		case f.runs || f.frozen:
			r.Held = []string{testIdentity}
		case f.wants:
			r.Wanted = []string{testIdentity}
		}
	})
}

func (f *memoryFence) Pin(stored []Pin) error {
	f.with(func() { f.pinned = f.wantsPin && (f.pinned || f.runs) && slices.Contains(stored, testPin) })
	return nil
}

func (*memoryFence) ReleaseIdle() error { return nil }

func (f *memoryFence) set(armed bool, deadline time.Duration, granted []string) error {
	starts := slices.Contains(granted, testIdentity)
	f.with(func() {
		starts = starts || f.frozen
		f.armed, f.deadline, f.runs, f.frozen = armed, deadline, f.runs || starts, false
	})
	if starts {
		f.started()
	}
	return nil
}

func (f *memoryFence) Renew(start time.Duration, granted []string) error {
	if f.clock() >= start+testLease {
		return nil
	}
	return f.set(true, start+testLease, granted)
}

func (f *memoryFence) Disarm(granted []string) error { return f.set(false, 0, granted) }

func (f *memoryFence) Revoke() error {
	f.with(func() {
		f.armed, f.deadline, f.runs, f.frozen = true, 0, f.runs && f.pinned, false
		f.kills++
	})
	return nil
}

// renewDirectly is the fence's side of [Config.RenewFence].
func (f *memoryFence) renewDirectly(start time.Duration) (reply FenceReply) {
	thawed := false
	f.with(func() {
		if reply.Clock = f.clock(); !f.armed || f.pinned || !f.runs && !f.frozen {
			return
		}
		reply.Holds = []uint32{Digest(testIdentity)}
		if f.deadline = max(f.deadline, start+testLease); f.frozen && f.clock() < f.deadline {
			f.runs, f.frozen, thawed = true, false, true
		}
	})
	if thawed {
		f.started()
	}
	return reply
}

func (*memoryFence) Check() error { return nil }

type memoryWitness struct {
	mu     sync.Mutex
	id     string
	record Record
	err    error
}

func (w *memoryWitness) fail(err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.err = err
}

func (w *memoryWitness) Read(context.Context) (string, Record, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.id, w.record, w.err
}

func (w *memoryWitness) Replace(_ context.Context, id string, seen Ballot, next Record) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.err != nil || id != w.id || seen != w.record.Ballot {
		return errors.New("witness refuses")
	}
	w.record = next
	return nil
}
