package harm

import (
	"errors"
	"slices"
	"time"

	"github.com/mootkube/moot/testbed/heartbeat"
)

// twoWriters reads a volume's log of heartbeats. It returns the longest time in which two processes
// on different nodes were both between their first and their last write.
func twoWriters(log []byte) (time.Duration, error) {
	type span struct{ first, last time.Duration }
	spans := map[heartbeat.Process]span{}
	// The last line may be incomplete, because a pod is still writing.
	for line := range slices.Chunk(log[:len(log)-len(log)%heartbeat.Size], heartbeat.Size) {
		beat, err := heartbeat.Parse(line)
		if err != nil {
			return 0, err
		}
		s, ok := spans[beat.Process]
		if !ok {
			s.first = beat.At
		}
		s.last = beat.At
		spans[beat.Process] = s
	}
	if len(spans) == 0 {
		return 0, errors.New("no pod has written to the network volume")
	}
	var longest time.Duration
	for p, older := range spans {
		for q, newer := range spans {
			if p.Node != q.Node && older.first <= newer.first {
				longest = max(longest, min(older.last, newer.last)-newer.first)
			}
		}
	}
	return longest, nil
}
