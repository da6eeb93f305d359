package node

import (
	"context"
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"
)

// systemd is a socket that a service manager would listen on.
type systemd struct {
	t    *testing.T
	conn *net.UnixConn
	path string
}

func listenAsSystemd(t *testing.T) *systemd {
	t.Helper()
	path := filepath.Join(t.TempDir(), "notify")
	conn, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: path, Net: "unixgram"})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	return &systemd{t: t, conn: conn, path: path}
}

// next returns the assignments in the next message.
func (s *systemd) next() []string {
	s.t.Helper()
	if err := s.conn.SetReadDeadline(time.Now().Add(10 * time.Second)); err != nil {
		s.t.Fatal(err)
	}
	buf := make([]byte, 4096)
	n, err := s.conn.Read(buf)
	if err != nil {
		s.t.Fatal(err)
	}
	return strings.Split(string(buf[:n]), "\n")
}

// systemd kills a service that sent STOPPING=1 and keeps running, so a daemon that restarts in
// place must not send it.
func TestSendEnd(t *testing.T) {
	manager := listenAsSystemd(t)
	for _, c := range []struct {
		name  string
		err   error
		stops bool
	}{
		{"asked to stop", nil, true},
		{"failed", errors.New("store: disk full"), true},
		{"left its cluster", ErrLeft, true},
		{"address changed", fmt.Errorf("address: %w: 192.0.2.10 is gone", ErrStartAgain), false},
		{"replica to be fetched anew", fmt.Errorf("membership: %w:\nmore", ErrStartAgain), false},
	} {
		if err := (Notifier{socket: manager.path}).SendEnd(c.err, 3*time.Minute); err != nil {
			t.Fatal(err)
		}
		got := manager.next()
		if slices.Contains(got, "STOPPING=1") != c.stops || slices.Contains(got, "EXTEND_TIMEOUT_USEC=180000000") != c.stops {
			t.Errorf("%s: sent %q", c.name, got)
		}
		if !c.stops && (len(got) != 1 || !strings.HasPrefix(got[0], "STATUS=restarting in place: ")) {
			t.Errorf("%s: sent %q, want only the status", c.name, got)
		}
	}
}

func TestWatchdogIsFedAfterEachCheck(t *testing.T) {
	manager := listenAsSystemd(t)
	t.Setenv("NOTIFY_SOCKET", manager.path)
	t.Setenv("WATCHDOG_USEC", "6000")
	notifier, err := TakeNotifier()
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	checks := make(chan struct{})
	var feeding sync.WaitGroup
	defer feeding.Wait()
	defer close(checks)
	defer cancel()
	feeding.Go(func() { notifier.feedWatchdog(ctx, func() { <-checks }) })
	for range 3 {
		checks <- struct{}{}
		fed := manager.next()
		if err := notifier.Send("STATUS=hangs"); err != nil {
			t.Fatal(err)
		}
		if got := slices.Concat(fed, manager.next()); !slices.Equal(got, []string{"WATCHDOG=1", "STATUS=hangs"}) {
			t.Errorf("sent %q", got)
		}
	}
}
