// Package heartbeat defines the format of a log in which pods record that they are running. Pods on
// all nodes append to one file, with times from the machine's monotonic clock.
package heartbeat

import (
	"fmt"
	"time"

	"golang.org/x/sys/unix"
)

// Size is the length of each line. It divides the page size, so a writer that is
// killed leaves no partial line.
const Size = 128

// Process is one start of a container.
type Process struct {
	Identity, UID, Node string
	Started             time.Duration
	// Volume is when the pod's volume was first used, which tells an empty volume from
	// the old one. It is zero without a volume.
	Volume time.Duration
}

// Beat records that a process was running at a time.
type Beat struct {
	Process
	At time.Duration
}

// Now reads the clock that all nodes of a testbed share.
func Now() time.Duration {
	var ts unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_MONOTONIC, &ts) // fails only for an unknown clock
	return time.Duration(ts.Nano())
}

// Line encodes b, with times in microseconds.
func (b Beat) Line() ([]byte, error) {
	text := fmt.Sprintf("%s %s %s %d %d %d", b.Identity, b.UID, b.Node, b.Started.Microseconds(), b.Volume.Microseconds(), b.At.Microseconds())
	if len(text) >= Size {
		return nil, fmt.Errorf("encode heartbeat %q: too long", text)
	}
	return fmt.Appendf(nil, "%-*s\n", Size-1, text), nil
}

// Parse decodes a line.
func Parse(line []byte) (Beat, error) {
	var b Beat
	if _, err := fmt.Sscan(string(line), &b.Identity, &b.UID, &b.Node, &b.Started, &b.Volume, &b.At); err != nil {
		return Beat{}, fmt.Errorf("parse heartbeat %q: %w", line, err)
	}
	b.Started *= time.Microsecond
	b.Volume *= time.Microsecond
	b.At *= time.Microsecond
	return b, nil
}
