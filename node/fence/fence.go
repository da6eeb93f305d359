package fence

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"
)

const checkEvery = 200 * time.Millisecond

// fence decides what to freeze, thaw and kill, and when to reset the machine. Its function fields perform all side
// effects.
type fence struct {
	kill         func(Cgroup) (found bool)
	freeze, thaw func(Cgroup) (done bool)
	feed         func(watchdog string) error
	reboot       func() error

	state     State                    // the last one that could be read
	surviving map[string]time.Duration // since when each pod has survived SIGKILL, by UID
	frozen    map[Cgroup]bool          // of the listed pods; one that is missing may have been frozen by an earlier fence
}

// hold freezes the pods whose lease has ended and thaws the others. It returns the pods to kill.
func (f *fence) hold(s State, now time.Duration) (doomed []Pod) {
	before := f.frozen
	f.frozen = map[Cgroup]bool{}
	for _, pod := range s.Pods {
		frozen, known := before[pod.Cgroup]
		delete(before, pod.Cgroup)
		switch {
		case pod.Revoked || s.Revokes(now) || s.Expired(now) && !f.freeze(pod.Cgroup):
			doomed = append(doomed, pod)
		case s.Expired(now):
			f.frozen[pod.Cgroup] = true
		default:
			f.frozen[pod.Cgroup] = (frozen || !known) && !f.thaw(pod.Cgroup)
		}
	}
	for cgroup, frozen := range before { // these pods no longer need the lease
		if frozen {
			f.thaw(cgroup)
		}
	}
	return doomed
}

// check stops the pods that must not run now.
func (f *fence) check(s State, now time.Duration) error {
	before := f.surviving
	f.surviving = map[string]time.Duration{}
	var stuck error
	for _, pod := range f.hold(s, now) {
		if !f.kill(pod.Cgroup) {
			continue
		}
		since, known := before[pod.UID]
		if !known {
			since = now
		}
		if f.surviving[pod.UID] = since; now-since >= resetAfter {
			stuck = fmt.Errorf("pod %s cannot be killed; reboot this machine", pod.Identity)
		}
	}
	switch {
	case stuck != nil && s.Reset.enabled():
		return errors.Join(stuck, f.reboot())
	case s.Armed && len(s.Pods) > 0:
		return errors.Join(stuck, f.feed(s.Reset.Device()))
	}
	return errors.Join(stuck, f.feed(""))
}

// step reads the state and acts on it. While it cannot be read, the last one applies. The fence
// is done when no pod is listed, or when the file was deleted and the pods are gone.
func (f *fence) step(dir string, now time.Duration) (done bool, err error) {
	next, err := read(dir)
	switch {
	case err == nil:
		f.state = next
	case errors.Is(err, fs.ErrNotExist):
		if !slices.ContainsFunc(f.state.Pods, func(p Pod) bool { return p.Cgroup.Populated() }) {
			f.state, err = State{}, nil
		}
	}
	if err != nil {
		f.state.FreezeFor = 0 // the next daemon would not know that these pods may have been replaced
	}
	return err == nil && len(f.state.Pods) == 0, errors.Join(err, f.check(f.state, now))
}

// run returns when the fence is done.
func (f *fence) run(dir string) {
	tick := time.NewTicker(checkEvery)
	defer tick.Stop()
	for reported := Problem(dir); ; <-tick.C {
		// Read the clock before the state. Otherwise a delay between the two could hide a renewal.
		done, err := f.step(dir, Now())
		problem := ""
		if err != nil {
			problem = err.Error()
		}
		if problem != reported && os.WriteFile(filepath.Join(dir, problemFile), []byte(problem), 0o600) == nil {
			reported = problem
		}
		if done && !answersPings(dir) {
			return
		}
	}
}
