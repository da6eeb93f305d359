// Package health is the one report of a node's problems. The status, the dashboard, the Node's
// conditions, the log and the metrics all read it.
//
// Data flow: checks return a [Condition] for each problem that they find now. A [Tracker] compares
// these with the previous ones, adds since when each has lasted, and logs the changes. The package
// reads no clock and starts no goroutines.
package health

import (
	"cmp"
	"context"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"
)

// Severity says how urgent a problem is.
type Severity string

// The severities, and the verdicts of a node that has no problem.
const (
	Healthy  Severity = "healthy"
	Starting Severity = "starting"
	Warning  Severity = "warning"  // needs attention, but workloads run
	Critical Severity = "critical" // workloads or data are affected
)

// NodeCondition is the type of the condition that sums up a node's own problems in its Node object.
const NodeCondition = "MootHealthy"

// Condition is one problem.
type Condition struct {
	Code     Code     `json:"code"`
	Severity Severity `json:"severity"`
	// Subject tells conditions with the same code apart. It is a member, a component or a file, for
	// example.
	Subject string    `json:"subject,omitempty"`
	Message string    `json:"message"`
	Remedy  string    `json:"remedy"`
	Since   time.Time `json:"since"` // when this daemon first found it
}

// New returns a condition with the severity and the remedy of its code.
func New(code Code, subject, message string) Condition {
	kind := kindOf(code)
	return Condition{Code: code, Severity: kind.Severity, Subject: subject, Message: strings.ReplaceAll(message, "\n", "; "), Remedy: kind.Remedy}
}

// Each returns a condition for each message that is not empty.
func Each(code Code, messages ...string) (found []Condition) {
	for _, message := range messages {
		if message != "" {
			found = append(found, New(code, "", message))
		}
	}
	return found
}

// WithRemedy returns the condition with more specific advice.
func (c Condition) WithRemedy(remedy string) Condition {
	c.Remedy = remedy
	return c
}

// Local reports whether the problem is with this node itself.
func (c Condition) Local() bool { return !kindOf(c.Code).Cluster }

// Verdict returns the highest severity among the conditions.
func Verdict(conditions []Condition) Severity {
	switch {
	case slices.ContainsFunc(conditions, func(c Condition) bool { return c.Severity == Critical }):
		return Critical
	case len(conditions) > 0:
		return Warning
	}
	return Healthy
}

// Tracker follows the conditions over time. It is safe for concurrent use.
type Tracker struct {
	Log *slog.Logger

	mu    sync.Mutex
	known map[identity]tracked
}

// identity tells conditions apart. Those without a subject differ by their messages.
type identity struct {
	code    Code
	subject string
}

type tracked struct {
	Condition
	reported bool
}

// Update runs check, and returns the conditions that have outlasted their grace, the critical ones
// first. Calls take turns, so that an older result never replaces a newer one.
func (t *Tracker) Update(ctx context.Context, now time.Time, check func() []Condition) (current []Condition) {
	t.mu.Lock()
	defer t.mu.Unlock()
	before := t.known
	t.known = map[identity]tracked{}
	for _, c := range check() {
		id := identity{c.Code, cmp.Or(c.Subject, c.Message)}
		if _, twice := t.known[id]; twice {
			continue
		}
		earlier, known := before[id]
		if c.Since = now; known {
			c.Since = earlier.Since
		}
		due := earlier.reported || now.Sub(c.Since) >= kindOf(c.Code).Grace
		if due && !earlier.reported {
			t.Log.Log(ctx, levelOf(c.Severity), c.Message, "code", c.Code, "remedy", c.Remedy)
		}
		if t.known[id] = (tracked{c, due}); due {
			current = append(current, c)
		}
	}
	for id, c := range before {
		if _, lasts := t.known[id]; c.reported && !lasts {
			t.Log.InfoContext(ctx, "problem resolved", "code", c.Code, "problem", c.Message)
		}
	}
	slices.SortStableFunc(current, func(a, b Condition) int { return cmp.Compare(levelOf(b.Severity), levelOf(a.Severity)) })
	return current
}

func levelOf(s Severity) slog.Level {
	if s == Critical {
		return slog.LevelError
	}
	return slog.LevelWarn
}
