package main

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/mootkube/moot/node"
)

// restartsVariable makes the test binary act as a daemon that restarts this many times and then stops.
// With "asked", it gets a stop signal just when it has to restart.
const restartsVariable = "MOOT_TEST_RESTARTS"

func TestMain(m *testing.M) {
	if restarts := os.Getenv(restartsVariable); restarts != "" {
		os.Exit(run(func(context.Context) error { return daemonOfTest(restarts) }))
	}
	os.Exit(m.Run())
}

// daemonOfTest imitates moot up with a node that becomes ready and then has to restart.
func daemonOfTest(restarts string) error {
	environment := os.Environ()
	notifier, err := node.TakeNotifier()
	if err == nil {
		err = notifier.Send("READY=1")
	}
	cause := error(nil)
	if os.Getenv(startsVariable) != restarts {
		cause = node.ErrStartAgain
	}
	err = errors.Join(err, notifier.SendEnd(cause, time.Second))
	if restarts == "asked" {
		err = errors.Join(err, syscall.Kill(os.Getpid(), syscall.SIGTERM))
	}
	if cause != nil && err == nil {
		return restart{cause: cause, environment: environment, log: slog.New(slog.DiscardHandler)}
	}
	return err
}

// runDaemonOfTest returns the messages that systemd receives until the daemon exits.
func runDaemonOfTest(t *testing.T, restarts string) []string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "notify")
	manager, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: path, Net: "unixgram"})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = manager.Close() }()
	daemon := exec.CommandContext(t.Context(), os.Args[0])
	daemon.Env = append(os.Environ(), restartsVariable+"="+restarts, "NOTIFY_SOCKET="+path)
	out, err := daemon.CombinedOutput()
	// A stop signal at this moment may kill it.
	if err != nil && (restarts != "asked" || !strings.Contains(err.Error(), "terminated")) {
		t.Fatalf("%v: %s", err, out)
	}
	var lastPrinted []string
	buf := make([]byte, 4096)
	for {
		// It has exited, so all messages have arrived.
		if err := manager.SetReadDeadline(time.Now().Add(100 * time.Millisecond)); err != nil {
			t.Fatal(err)
		}
		n, err := manager.Read(buf)
		if errors.Is(err, os.ErrDeadlineExceeded) {
			return lastPrinted
		}
		if err != nil {
			t.Fatal(err)
		}
		first, _, _ := strings.Cut(string(buf[:n]), "\n")
		name, _, _ := strings.Cut(first, ":")
		lastPrinted = append(lastPrinted, name)
	}
}

// To systemd, a daemon that restarts in place is one process that never stopped.
func TestRestartInPlace(t *testing.T) {
	lastPrinted := runDaemonOfTest(t, "2")
	want := []string{"READY=1", "STATUS=restarting in place", "READY=1", "STATUS=restarting in place", "READY=1", "STOPPING=1"}
	if !slices.Equal(lastPrinted, want) {
		t.Errorf("systemd received %q, want %q", lastPrinted, want)
	}
}

// systemd waits for the process that it signalled, even after an exec, and eventually kills it.
func TestNoRestartWhenAskedToStop(t *testing.T) {
	for range 5 {
		if lastPrinted := runDaemonOfTest(t, "asked"); len(lastPrinted) != 2 {
			t.Errorf("systemd received %q, want a single run", lastPrinted)
		}
	}
}
