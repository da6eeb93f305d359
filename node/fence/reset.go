package fence

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// Reset is the way to reset the machine if the fence fails: one of the constants, or the path of a
// watchdog device. A watchdog also covers the death of the fence itself. Reset is a flag value.
type Reset string

// The values that need no watchdog device.
const (
	ResetOff    Reset = "off"
	ResetReboot Reset = "reboot"
)

const (
	killMargin      = 1500 * time.Millisecond // for the fence to be scheduled and send its signals
	resetAfter      = 5 * time.Second         // how long a pod may survive SIGKILL
	watchdogTimeout = 10 * time.Second
	freezeFor       = 5 * time.Minute
)

// Set parses a flag value.
func (r *Reset) Set(text string) error {
	next := Reset(text)
	if next != ResetOff && next != ResetReboot && next.Device() == "" {
		return errors.New("must be off, reboot, or a watchdog device such as /dev/watchdog")
	}
	*r = next
	return nil
}

func (r *Reset) String() string { return string(*r) }

// Type names the kind of value in a flag's help.
func (*Reset) Type() string { return "string" }

// Device returns the watchdog's path, or "" if there is none.
func (r Reset) Device() string {
	if strings.TrimRight(string(r), "0123456789") == "/dev/watchdog" {
		return string(r)
	}
	return ""
}

// FreezeFor is how long pods may stay frozen. A fence that resets the machine kills them at once,
// because only SIGKILL shows whether a pod is stuck in the kernel with a write in flight.
func (r Reset) FreezeFor() time.Duration {
	if r.enabled() {
		return 0
	}
	return freezeFor
}

func (r Reset) enabled() bool { return r == ResetReboot || r.Device() != "" }

// StopsWithin is how long other nodes have to wait from the start of a lease. It allows for
// clocks whose rates differ by 5 %.
func (r Reset) StopsWithin(lease time.Duration) time.Duration {
	if r.enabled() {
		lease += resetAfter
	}
	if r.Device() != "" {
		lease += watchdogTimeout
	}
	return lease + lease/20 + killMargin
}

// machine resets the real machine.
type machine struct{ watchdog *os.File }

// reboot does not sync, because the pod's writes must not reach a volume that another node may now
// use. In a PID namespace it ends only that namespace.
func (*machine) reboot() error { return unix.Reboot(unix.LINUX_REBOOT_CMD_RESTART) }

// feed keeps a watchdog from resetting the machine for another [watchdogTimeout]. An empty
// device turns it off.
func (m *machine) feed(device string) error {
	if m.watchdog != nil && m.watchdog.Name() != device {
		if err := m.closeWatchdog(); err != nil {
			return err
		}
	}
	if device == "" {
		return nil
	}
	if m.watchdog == nil {
		if err := m.openWatchdog(device); err != nil {
			return err
		}
	}
	_, err := m.watchdog.Write([]byte{0})
	return err
}

func (m *machine) openWatchdog(device string) (err error) {
	if m.watchdog, err = os.OpenFile(device, os.O_WRONLY, 0); err != nil {
		return fmt.Errorf("%w; another program may use it, such as systemd with RuntimeWatchdogSec", err)
	}
	fd, want := int(m.watchdog.Fd()), int(watchdogTimeout.Seconds())
	_ = unix.IoctlSetPointerInt(fd, unix.WDIOC_SETTIMEOUT, want) // some devices have a fixed timeout, or round it
	if seconds, err := unix.IoctlGetInt(fd, unix.WDIOC_GETTIMEOUT); err != nil || seconds > want {
		return errors.Join(fmt.Errorf("%s does not take a timeout of %s", device, watchdogTimeout), m.closeWatchdog())
	}
	return nil
}

// closeWatchdog writes the character that tells the driver to stop its timer.
func (m *machine) closeWatchdog() error {
	_, err := m.watchdog.WriteString("V")
	err = errors.Join(err, m.watchdog.Close())
	m.watchdog = nil
	return err
}
