package crdt

import (
	"errors"
	"fmt"
	"time"
)

// timestampLogicalBits is the number of timestamp bits that count events within one microsecond. The
// counter overflows into the microseconds, which preserves the order.
const timestampLogicalBits = 12

// Timestamp is a reading of a hybrid logical clock: microseconds since the Unix epoch in the high 52
// bits, a counter in the low 12. Timestamps compare as integers. See Kulkarni et al., "Logical
// Physical Clocks and Consistent Snapshots in Globally Distributed Databases", 2014.
type Timestamp uint64

// TimestampAt returns the first timestamp in the microsecond of t. It clamps t to the supported range,
// which ends in 2112.
func TimestampAt(t time.Time) Timestamp {
	us := min(max(t.UnixMicro(), 0), 1<<(64-timestampLogicalBits)-1)
	return Timestamp(us) << timestampLogicalBits
}

// Time returns the physical part of the timestamp.
func (s Timestamp) Time() time.Time { return time.UnixMicro(int64(s >> timestampLogicalBits)) }

// String returns the physical time and the counter.
func (s Timestamp) String() string {
	return fmt.Sprintf("%s+%d", s.Time().UTC().Format("2006-01-02T15:04:05.000000Z"), s&(1<<timestampLogicalBits-1))
}

// ErrDrift reports a timestamp that is too far ahead of the local clock.
var ErrDrift = errors.New("timestamp is too far ahead of this machine's clock: synchronize the clocks of all nodes, preferably with a time server")

// Clock is an immutable hybrid logical clock. It stores the highest timestamp that it has issued or
// seen, and its methods return the updated clock. The zero Clock is ready to use.
type Clock struct {
	High Timestamp
}

// Tick returns the updated clock and the timestamp for a local event at now. The timestamp is
// higher than any that the clock has issued or seen, even if now went backwards.
func (c Clock) Tick(now time.Time) (Clock, Timestamp) {
	s := max(TimestampAt(now), c.High+1)
	return Clock{High: s}, s
}

// Observe returns the clock updated with a remote timestamp. If the timestamp is more than maxDrift
// ahead of now, Observe returns [ErrDrift] and the unchanged clock, so that one wrong clock cannot
// advance all others.
func (c Clock) Observe(now time.Time, remote Timestamp, maxDrift time.Duration) (Clock, error) {
	if remote > TimestampAt(now.Add(maxDrift)) {
		return c, fmt.Errorf("observe timestamp %s at %s: %w", remote, now.UTC().Format(time.RFC3339Nano), ErrDrift)
	}
	return Clock{High: max(c.High, remote)}, nil
}

// Ahead returns how far the clock is ahead of now, or 0 if it is not ahead.
func (c Clock) Ahead(now time.Time) time.Duration {
	return max(0, c.High.Time().Sub(now))
}
