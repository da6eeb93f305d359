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
	s := newEncrypted(t)
	if out, _ := exec.Command("nice", "-n", "-1", "true").CombinedOutput(); len(out) > 0 {
		t.Skipf("cannot raise priorities: %s", out)
	}
	s.settle(encrypted)
	threads := s.wireGuardThreads("n1")
	if len(threads) == 0 {
		t.Skip("the kernel has WireGuard")
	}
	check := func(when string) {
		t.Helper()
		for _, thread := range threads {
			// The system call returns 20 minus the niceness.
			if got, err := unix.Getpriority(unix.PRIO_PROCESS, thread); err != nil || 20-got != -10 {
				t.Errorf("%s: thread %d has niceness %d, error %v; want -10", when, thread, 20-got, err)
			}
		}
	}
	check("after the start")
	for _, thread := range threads {
		if err := unix.Setpriority(unix.PRIO_PROCESS, thread, 0); err != nil {
			t.Fatal(err)
		}
	}
	restarted := s.nodes["n1"]
	restarted.encryptor = newEncryptor(&restarted.cfg)
	s.connect()
	check("after a restart of the daemon")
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
