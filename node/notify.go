package node

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/mootkube/moot/gossip/wake"
)

// Notifier reports the service's state to systemd (sd_notify(3)). The zero value does nothing.
type Notifier struct {
	socket   string
	watchdog time.Duration // the unit's WatchdogSec, or 0
}

// TakeNotifier removes systemd's notification variables from the environment and returns a Notifier
// for them. Otherwise the embedded API server would report readiness, and clear the variables, long
// before the node is ready.
func TakeNotifier() (Notifier, error) {
	n := Notifier{socket: os.Getenv("NOTIFY_SOCKET")}
	usec, _ := strconv.ParseUint(os.Getenv("WATCHDOG_USEC"), 10, 50) // unset without a watchdog
	n.watchdog = time.Duration(usec) * time.Microsecond
	for _, name := range []string{"NOTIFY_SOCKET", "WATCHDOG_USEC", "WATCHDOG_PID"} {
		if err := os.Unsetenv(name); err != nil {
			return n, fmt.Errorf("unset %s: %w", name, err)
		}
	}
	return n, nil
}

// Send delivers assignments such as "READY=1" or "STATUS=…".
func (n Notifier) Send(assignments ...string) error {
	if n.socket == "" {
		return nil
	}
	conn, err := net.DialUnix("unixgram", nil, &net.UnixAddr{Name: n.socket, Net: "unixgram"})
	if err != nil {
		return fmt.Errorf("notify systemd: %w", err)
	}
	defer conn.Close() //nolint:errcheck // a datagram socket has nothing to flush
	if _, err := conn.Write([]byte(strings.Join(assignments, "\n"))); err != nil {
		return fmt.Errorf("notify systemd: %w", err)
	}
	return nil
}

// feedWatchdog keeps systemd from restarting the daemon, until ctx ends or check blocks. It must run
// during the start and the stop too: the watchdog stays armed when the daemon restarts in place.
func (n Notifier) feedWatchdog(ctx context.Context, check func()) {
	for n.watchdog > 0 {
		check()
		_ = n.Send("WATCHDOG=1") // several in a row may fail
		if !wake.Sleep(ctx, n.watchdog/6) {
			return
		}
	}
}

// SendEnd tells systemd that the daemon is stopping and that this may take up to within. err is the
// cause, or nil for a requested stop.
//
// A daemon that restarts in place must not send STOPPING=1: systemd kills whatever is still alive
// TimeoutStopSec= later, even after another READY=1. It does not send RELOADING=1 either, because
// systemd versions before about 250 miss the exit of a service that is reloading. So systemd sees
// one process that keeps running and changes its status text.
func (n Notifier) SendEnd(err error, within time.Duration) error {
	if errors.Is(err, ErrStartAgain) {
		reason, _, _ := strings.Cut(err.Error(), "\n")
		return n.Send("STATUS=restarting in place: " + reason)
	}
	return n.Send("STOPPING=1", "STATUS=stopping", fmt.Sprintf("EXTEND_TIMEOUT_USEC=%d", within.Microseconds()))
}
