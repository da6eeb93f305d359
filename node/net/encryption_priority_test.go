package net

import (
	"os"
	"os/exec"
	"strconv"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/mootkube/moot/node/net/wireguard"
)

// TestWireGuardProcessIsPrioritized checks a new process, and one that an older daemon left.
func TestWireGuardProcessIsPrioritized(t *testing.T) {
	if out, err := exec.Command("nice", "-n", "-10", "true").CombinedOutput(); err != nil || len(out) > 0 {
		t.Skipf("cannot raise priorities: %v %s", err, out)
	}
	s := newEncrypted(t)
	s.settle(encrypted)
	if s.nodes["n1"].Encrypted().By == "kernel" {
		t.Skip("the kernel has WireGuard")
	}
	threads := s.wireGuardThreads("n1")
	if len(threads) == 0 {
		t.Fatal("n1 has no WireGuard process")
	}
	own := niceness(t, 0)
	check := func(when string) {
		t.Helper()
		s.connect()
		for _, thread := range threads {
			if got, want := niceness(t, thread), max(own-10, -20); got != want {
				t.Errorf("%s: thread %d has niceness %d, want %d", when, thread, got, want)
			}
		}
	}
	check("after the start")
	for _, thread := range threads {
		if err := unix.Setpriority(unix.PRIO_PROCESS, thread, own); err != nil {
			t.Fatal(err)
		}
	}
	restarted := s.nodes["n1"]
	restarted.encryptor = newEncryptor(&restarted.cfg)
	check("after a restart of the daemon")
}

func niceness(t *testing.T, thread int) int {
	t.Helper()
	priority, err := unix.Getpriority(unix.PRIO_PROCESS, thread)
	if err != nil {
		t.Fatal(err)
	}
	return 20 - priority
}

// wireGuardThreads returns the thread IDs of a node's WireGuard process.
func (s *segments) wireGuardThreads(node string) (threads []int) {
	s.t.Helper()
	for pid := range strings.FieldsSeq(s.sh("ip netns pids %s%s", s.id, node)) {
		if command, _ := os.ReadFile("/proc/" + pid + "/cmdline"); !strings.HasPrefix(string(command), wireguard.Process) {
			continue
		}
		tasks, err := os.ReadDir("/proc/" + pid + "/task")
		if err != nil {
			s.t.Fatal(err)
		}
		for _, task := range tasks {
			thread, err := strconv.Atoi(task.Name())
			if err != nil {
				s.t.Fatal(err)
			}
			threads = append(threads, thread)
		}
	}
	return threads
}
