package kubelet

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/mootkube/moot/node/atomicfile"
)

const (
	crashLimit  = 3                // crashed starts before the next is refused
	crashWindow = 10 * time.Minute // how long a crashed start counts
	stableAfter = 90 * time.Second // a start has succeeded after this uptime
)

// CrashLoopError is returned by [CrashLoopLimiter.Begin] when earlier starts of the kubelet crashed
// the daemon.
type CrashLoopError struct {
	Deaths int       // consecutive crashed starts
	Reason string    // the last error the kubelet logged, "" if it logged none
	Until  time.Time // when a start is allowed again
	File   string    // remove it to allow one now
}

func (e *CrashLoopError) Error() string {
	reason := e.Reason
	if reason == "" {
		reason = "it logged no error"
	}
	return fmt.Sprintf("kubelet not started: its last %d starts ended the daemon (%s); next try after %s, or remove %s and restart",
		e.Deaths, reason, e.Until.Format(time.DateTime), e.File)
}

// CrashLoopLimiter refuses to start a kubelet that keeps crashing the daemon. It records in a file
// each start that ended in neither readiness nor an orderly stop. It is safe for concurrent use.
type CrashLoopLimiter struct {
	file        string
	fingerprint string
	now         func() time.Time

	mu      sync.Mutex
	pending bool // the current start is recorded in the file
}

// limiterState is the file's content.
type limiterState struct {
	Fingerprint string        `json:"fingerprint"` // of the kubelet's settings at these starts
	Starts      []startRecord `json:"starts"`      // unfinished starts, oldest first
	Reason      string        `json:"reason,omitempty"`
	ReasonAt    time.Time     `json:"reasonAt,omitzero"`
}

type startRecord struct {
	At time.Time `json:"at"`
}

// NewCrashLoopLimiter returns a limiter that keeps its state in file. If file is "", it allows
// every start. Starts with another fingerprint do not count, so changing the settings allows a new
// try.
func NewCrashLoopLimiter(file, fingerprint string) *CrashLoopLimiter {
	return &CrashLoopLimiter{file: file, fingerprint: fingerprint, now: time.Now}
}

// Begin records a start on disk. Call it before anything that may exit the process. It returns a
// [*CrashLoopError] if too many earlier starts crashed.
func (g *CrashLoopLimiter) Begin() error {
	if g.file == "" {
		return nil
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	state, err := g.read()
	if err != nil {
		return err
	}
	now := g.now()
	if refusal := decideStart(state, g.fingerprint, now); refusal != nil {
		refusal.File = g.file
		return refusal
	}
	if state.Fingerprint != g.fingerprint {
		state = limiterState{Fingerprint: g.fingerprint}
	}
	state.Starts = append(recentStarts(state.Starts, now), startRecord{At: now})
	if err := g.write(state); err != nil {
		return err
	}
	g.pending = true
	return nil
}

// Settle records that the start did not crash: the kubelet is ready, or was stopped normally.
// Further calls do nothing.
func (g *CrashLoopLimiter) Settle() error {
	g.mu.Lock()
	defer g.mu.Unlock()
	if !g.pending {
		return nil
	}
	g.pending = false
	if err := os.Remove(g.file); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("settle kubelet start: %w", err)
	}
	return nil
}

// Note records an error that the kubelet logged while it starts. The process
// may end right after, so the record is on disk when Note returns.
func (g *CrashLoopLimiter) Note(reason string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if !g.pending {
		return
	}
	state, err := g.read()
	if err != nil {
		return // do not overwrite the recorded starts just for the reason
	}
	state.Reason, state.ReasonAt = reason, g.now()
	_ = g.write(state)
}

// decideStart returns nil if another start is allowed.
func decideStart(state limiterState, fingerprint string, now time.Time) *CrashLoopError {
	if state.Fingerprint != fingerprint {
		return nil
	}
	recent := recentStarts(state.Starts, now)
	if len(recent) < crashLimit {
		return nil
	}
	refusal := &CrashLoopError{Deaths: len(recent), Until: recent[len(recent)-crashLimit].At.Add(crashWindow)}
	if !state.ReasonAt.Before(recent[0].At) {
		refusal.Reason = state.Reason
	}
	return refusal
}

// recentStarts drops old starts. It also drops starts in the future, so that a clock that was set
// back does not block the kubelet.
func recentStarts(starts []startRecord, now time.Time) []startRecord {
	return slices.DeleteFunc(slices.Clone(starts), func(s startRecord) bool {
		return s.At.After(now) || now.Sub(s.At) >= crashWindow
	})
}

// read returns the file's state. A missing or corrupt file counts as empty.
func (g *CrashLoopLimiter) read() (limiterState, error) {
	raw, err := os.ReadFile(g.file)
	if errors.Is(err, fs.ErrNotExist) {
		return limiterState{}, nil
	}
	if err != nil {
		return limiterState{}, fmt.Errorf("read kubelet crash-loop state: %w", err)
	}
	var state limiterState
	if json.Unmarshal(raw, &state) != nil {
		return limiterState{}, nil
	}
	return state, nil
}

func (g *CrashLoopLimiter) write(state limiterState) error {
	raw, err := json.Marshal(state)
	if err != nil {
		return fmt.Errorf("encode kubelet crash-loop state: %w", err)
	}
	if err := writeDurably(g.file, raw); err != nil {
		return fmt.Errorf("write kubelet crash-loop state: %w", err)
	}
	return nil
}

func writeDurably(path string, data []byte) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return err
	}
	return atomicfile.Write(path, data, 0o600)
}
