package ebpf

import (
	"fmt"
	"time"

	"golang.org/x/sys/unix"
)

// The states of a connection, enum flow_state of bpf/conntrack.h.
const (
	stateReplied    = 1 << 0
	stateClientFIN  = 1 << 1
	stateBackendFIN = 1 << 2
	stateReset      = 1 << 3
	stateClosed     = stateClientFIN | stateBackendFIN
)

// lifetime is how long the programs keep an idle connection. It mirrors lifetime in
// bpf/conntrack.h.
func (f flow) lifetime(p Protocol) time.Duration {
	replied := f.State&stateReplied != 0
	switch {
	case p != TCP && replied:
		return 120 * time.Second
	case p != TCP:
		return 30 * time.Second
	case f.State&stateReset != 0:
		return 10 * time.Second
	case f.State&stateClosed == stateClosed:
		return 30 * time.Second
	case f.State&stateClosed != 0:
		return time.Hour
	case replied:
		return 24 * time.Hour
	}
	return 60 * time.Second
}

// Expire deletes the expired external connections and returns the number of deleted entries. The
// programs already ignore them, but they would fill the map and evict open, idle connections. Call
// it about every 30 seconds.
func (b *Balancer) Expire() (int, error) { return b.packets.expire() }

func (p *packets) expire() (int, error) {
	now, err := monotonicNow()
	if err != nil {
		return 0, err
	}
	m, count := p.coll.Maps["moot_flows"], 0
	err = scan(m, func(keys []flowKey, flows []flow) error {
		var over []flowKey
		for i, f := range flows {
			if int64(now)-int64(f.Seen) > int64(f.lifetime(Protocol(keys[i].Proto))) {
				over = append(over, keys[i])
			}
		}
		count += len(over)
		return deleteAll(m, over) // now, before a client reuses its port
	})
	if err != nil {
		return count, fmt.Errorf("delete expired connections: %w", err)
	}
	return count, nil
}

// monotonicNow reads the clock that the programs use.
func monotonicNow() (uint64, error) {
	var now unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_MONOTONIC, &now); err != nil {
		return 0, fmt.Errorf("read the clock: %w", err)
	}
	return uint64(now.Nano()), nil
}
