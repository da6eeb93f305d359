package fence

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

const deadline = time.Minute

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// fake is a fence that only records what it would do to a machine.
type fake struct {
	fence
	actions []string
	dead    bool  // the pods have no processes
	failure error // returned by feed and reboot
}

func newFake() *fake {
	f := &fake{}
	f.kill = func(c Cgroup) bool {
		f.actions = append(f.actions, "kill "+filepath.Base(string(c)))
		return !f.dead
	}
	f.freeze = func(Cgroup) bool { return false }
	f.thaw = func(Cgroup) bool { return true }
	f.feed = func(device string) error {
		if device == "" {
			f.actions = append(f.actions, "no watchdog")
			return nil
		}
		f.actions = append(f.actions, "feed "+device)
		return f.failure
	}
	f.reboot = func() error {
		f.actions = append(f.actions, "reboot")
		return f.failure
	}
	return f
}

// want compares the actions since the last call.
func (f *fake) want(t *testing.T, want string) {
	t.Helper()
	if got := strings.Join(f.actions, ", "); got != want {
		t.Errorf("did %q, want %q", got, want)
	}
	f.actions = nil
}

func pod(name string) Pod { return Pod{UID: name, Identity: "default/" + name, Cgroup: Cgroup(name)} }

func revoked(p Pod) Pod {
	p.Revoked = true
	return p
}

func leased(reset Reset, pods ...Pod) State {
	return State{Armed: true, Deadline: deadline, Reset: reset, Pods: pods}
}

func TestCheck(t *testing.T) {
	a, b := pod("a"), pod("b")
	for _, c := range []struct {
		name  string
		state State
		now   time.Duration
		want  string
	}{
		{"valid lease", leased(ResetOff, a, b), deadline - 1, "no watchdog"},
		{"expired lease", leased(ResetOff, a, b), deadline, "kill a, kill b, no watchdog"},
		{"revoked pod with a valid lease", leased(ResetOff, a, revoked(b)), 0, "kill b, no watchdog"},
		{"disarmed", State{Pods: []Pod{a}}, deadline, "no watchdog"},
		{"revoked pod while disarmed", State{Pods: []Pod{revoked(a), b}}, deadline, "kill a, no watchdog"},
		{"no reboot at the first kill", leased(ResetReboot, a), time.Hour, "kill a, no watchdog"},
		{"watchdog with a valid lease", leased("/dev/watchdog", a), 0, "feed /dev/watchdog"},
		{"watchdog with an expired lease", leased("/dev/watchdog", a), deadline, "kill a, feed /dev/watchdog"},
		{"watchdog without pods", leased("/dev/watchdog"), 0, "no watchdog"},
		{"watchdog while disarmed", State{Reset: "/dev/watchdog", Pods: []Pod{a}}, 0, "no watchdog"},
	} {
		t.Run(c.name, func(t *testing.T) {
			f := newFake()
			must(t, f.check(c.state, c.now))
			f.want(t, c.want)
		})
	}
}

func TestFreezeBeforeKill(t *testing.T) {
	f, a, b := newFake(), pod("a"), pod("b")
	record := func(action string) func(Cgroup) bool {
		return func(c Cgroup) bool {
			f.actions = append(f.actions, action+string(c))
			return c != "unfreezable"
		}
	}
	f.freeze, f.thaw, f.dead = record("freeze "), record("thaw "), true
	for _, step := range []struct {
		deadline, now time.Duration
		pods          []Pod
		want          string
	}{
		{deadline, 0, []Pod{a}, "thaw a, "}, // an earlier fence may have frozen it
		{deadline, 1, []Pod{a}, ""},
		{deadline, deadline, []Pod{a, b}, "freeze a, freeze b, "},
		{2 * deadline, deadline, []Pod{a, revoked(b)}, "thaw a, kill b, "},
		{deadline, deadline + freezeFor - 1, []Pod{a, b}, "freeze a, freeze b, "},
		{deadline, deadline + freezeFor, []Pod{a}, "thaw b, kill a, "},
		{0, 1, []Pod{a}, "kill a, "},
		{deadline, deadline, []Pod{pod("unfreezable")}, "freeze unfreezable, kill unfreezable, "},
	} {
		must(t, f.check(State{Armed: true, Deadline: step.deadline, FreezeFor: freezeFor, Pods: step.pods}, step.now))
		f.want(t, step.want+"no watchdog")
	}
}

func TestStuckPod(t *testing.T) {
	for _, c := range []struct {
		reset         Reset
		before, after string
	}{
		{"", "kill a, no watchdog", "kill a, no watchdog"},
		{ResetOff, "kill a, no watchdog", "kill a, no watchdog"},
		{ResetReboot, "kill a, no watchdog", "kill a, reboot"},
		{"/dev/watchdog1", "kill a, feed /dev/watchdog1", "kill a, reboot"},
	} {
		t.Run("reset "+string(c.reset), func(t *testing.T) {
			f, state := newFake(), leased(c.reset, pod("a"))
			for _, now := range []time.Duration{deadline, deadline + resetAfter - 1} {
				must(t, f.check(state, now))
				f.want(t, c.before)
			}
			if err := f.check(state, deadline+resetAfter); err == nil || !strings.Contains(err.Error(), "default/a cannot be killed") {
				t.Errorf("got %v", err)
			}
			f.want(t, c.after)
		})
	}
}

func TestPodThatDiedIsNotStuck(t *testing.T) {
	f, state := newFake(), leased(ResetReboot, pod("a"))
	for i, dead := range []bool{false, true, true, false} {
		f.dead = dead
		must(t, f.check(state, deadline+time.Duration(i)*resetAfter))
		f.want(t, "kill a, no watchdog")
	}
}

func TestFailedRebootStarvesTheWatchdog(t *testing.T) {
	f, state := newFake(), leased("/dev/watchdog", pod("a"))
	f.failure = errors.New("not permitted")
	for i, want := range []string{"kill a, feed /dev/watchdog", "kill a, reboot", "kill a, reboot"} {
		if err := f.check(state, deadline+time.Duration(i)*resetAfter); !errors.Is(err, f.failure) {
			t.Errorf("check %d: got %v", i, err)
		}
		f.want(t, want)
	}
}

func TestLastStateAppliesWithoutAReadableFile(t *testing.T) {
	for name, spoil := range map[string]func(path string) error{
		"damaged": func(path string) error { return os.WriteFile(path, []byte("{"), 0o600) },
		"deleted": os.Remove,
	} {
		t.Run(name, func(t *testing.T) {
			f, dir := newFake(), t.TempDir()
			step := func(now time.Duration, wantDone, wantErr bool, actions string) {
				t.Helper()
				if done, err := f.step(dir, now); done != wantDone || (err != nil) != wantErr {
					t.Errorf("done: %t, error: %v", done, err)
				}
				f.want(t, actions)
			}
			cgroup := filepath.Join(tree(t, map[string]string{"a/cgroup.procs": "0\n"}), "a")
			must(t, Save(dir, leased(ResetOff, Pod{UID: "a", Cgroup: Cgroup(cgroup)})))
			step(0, false, false, "no watchdog")
			must(t, spoil(filepath.Join(dir, stateFile)))
			step(deadline-1, false, true, "no watchdog")
			step(deadline, false, true, "kill a, no watchdog")
			must(t, Save(dir, State{}))
			step(deadline, true, false, "no watchdog")
		})
	}
}

func TestDoneWhenTheFileAndThePodsAreGone(t *testing.T) {
	f := newFake()
	f.state = leased("/dev/watchdog", Pod{UID: "a", Cgroup: Cgroup(t.TempDir())})
	if done, err := f.step(t.TempDir(), 0); !done || err != nil {
		t.Errorf("done: %t, error: %v", done, err)
	}
	f.want(t, "no watchdog")
}
