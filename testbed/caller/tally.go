package caller

import (
	"context"
	"errors"
	"net"
	"os"
	"slices"
	"sync"
	"syscall"
	"time"
)

// Limits on the size of a report.
const (
	maxTries  = 1 << 20 // per window; further tries count as missed
	maxKinds  = 16      // of errors, and of clients; others are "other"
	maxFailed = 8
	maxText   = 200
)

// A spell ends after this time without trouble, and after no fewer tries than this.
const (
	spellEndsAfter = time.Second
	spellEndsTries = 10
)

// Report summarizes the tries of one measurement window. Times are in nanoseconds.
type Report struct {
	Target   string        `json:"target"`
	Window   time.Duration `json:"window"`
	Tries    int           `json:"tries"` // finished tries
	Failures int           `json:"failures"`
	Slow     int           `json:"slow"`   // successful but slow tries
	Open     int           `json:"open"`   // tries in flight
	Missed   int           `json:"missed"` // skipped because too many were in flight
	// Gap is the longest outage: the time from the start of any try to the first success of that
	// try or a later one.
	Gap time.Duration `json:"gap"`
	// Spell is the longest period in which at least some tries failed or were slow. It runs from
	// the start of the first such try to the first success that started after the last. A second and ten
	// tries without trouble end a spell.
	Spell time.Duration `json:"spell"`
	// Calm is the time since the last failed or slow try started, or else since the window started.
	Calm    time.Duration   `json:"calm"`
	Longest time.Duration   `json:"longest"` // of the successes
	Hung    time.Duration   `json:"hung"`    // the longest of the failures
	Stall   time.Duration   `json:"stall"`   // longest time without a new try: the client itself stalled
	Failed  []time.Duration `json:"failed"`  // start times of the first few failures, relative to the window
	Pods    map[string]int  `json:"pods"`    // responses by pod
	Nodes   map[string]int  `json:"nodes"`
	Clients map[string]int  `json:"clients"` // answers by the address the server saw
	Ports   map[string]int  `json:"ports"`   // answers by the server's port
	Errors  map[string]int  `json:"errors"`
}

// Troubled is how many tries failed or were slow.
func (r Report) Troubled() int { return r.Failures + r.Slow }

// add merges another report for the same window.
func (r *Report) add(o Report) {
	r.Tries, r.Failures, r.Slow, r.Open, r.Missed = r.Tries+o.Tries, r.Failures+o.Failures, r.Slow+o.Slow, r.Open+o.Open, r.Missed+o.Missed
	r.Gap, r.Spell, r.Longest, r.Calm = max(r.Gap, o.Gap), max(r.Spell, o.Spell), max(r.Longest, o.Longest), min(r.Calm, o.Calm)
	r.Hung, r.Stall = max(r.Hung, o.Hung), max(r.Stall, o.Stall)
	r.Failed = append(r.Failed, o.Failed...)
	slices.Sort(r.Failed)
	r.Failed = r.Failed[:min(len(r.Failed), maxFailed)]
	for to, from := range map[*map[string]int]map[string]int{
		&r.Pods: o.Pods, &r.Nodes: o.Nodes, &r.Clients: o.Clients, &r.Ports: o.Ports, &r.Errors: o.Errors,
	} {
		for k, n := range from {
			(*to)[k] += n
		}
	}
}

// try is one request. It is in flight while ended is zero.
type try struct {
	began, ended time.Time
	answer       Answer
	err          string // why it failed
}

func (t *try) troubled(slow time.Duration) bool { return t.err != "" || t.ended.Sub(t.began) > slow }

// tally keeps the tries of a window.
type tally struct {
	target string
	slow   time.Duration

	mu     sync.Mutex
	since  time.Time
	tries  []*try // in order of their start
	missed int
}

func newTally(cfg Config) *tally {
	return &tally{target: cfg.Address, slow: cfg.Slow, since: time.Now()}
}

func (t *tally) begin(now time.Time) *try {
	t.mu.Lock()
	defer t.mu.Unlock()
	one := &try{began: now}
	if len(t.tries) < maxTries {
		t.tries = append(t.tries, one)
	} else {
		t.missed++
	}
	return one
}

func (t *tally) end(one *try, now time.Time, answer Answer, err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	one.ended, one.answer = now, answer
	if err != nil {
		one.err = kind(err)
	}
}

func (t *tally) miss() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.missed++
}

func (t *tally) forget(one *try) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.tries = slices.DeleteFunc(t.tries, func(x *try) bool { return x == one })
}

func (t *tally) report(now time.Time, next bool) Report {
	t.mu.Lock()
	defer t.mu.Unlock()
	r := summarize(t.tries, t.since, now, t.slow)
	r.Target, r.Missed = t.target, t.missed
	if next {
		t.tries = slices.DeleteFunc(t.tries, func(x *try) bool { return !x.ended.IsZero() })
		t.since, t.missed = now, 0
	}
	return r
}

// summarize builds a report from a window's tries, in order of their start. A try in flight affects
// only Open and Calm.
func summarize(tries []*try, since, now time.Time, slow time.Duration) Report {
	r := Report{
		Window: now.Sub(since), Calm: now.Sub(since), Failed: []time.Duration{},
		Pods: map[string]int{}, Nodes: map[string]int{}, Clients: map[string]int{}, Ports: map[string]int{}, Errors: map[string]int{},
	}
	over := make([]*try, 0, len(tries))
	for i, t := range tries {
		if i > 0 {
			r.Stall = max(r.Stall, t.began.Sub(tries[i-1].began))
		}
		if t.ended.IsZero() {
			r.Open++
			if now.Sub(t.began) > slow {
				r.Calm = now.Sub(t.began)
			}
			continue
		}
		over = append(over, t)
		r.count(t, since, slow)
		if t.troubled(slow) {
			r.Calm = now.Sub(t.began)
		}
	}
	r.Gap = gap(over, now)
	r.Spell = spell(over, now, slow)
	return r
}

func (r *Report) count(t *try, since time.Time, slow time.Duration) {
	r.Tries++
	took := t.ended.Sub(t.began)
	if t.err != "" {
		r.Failures++
		r.Hung = max(r.Hung, took)
		bump(r.Errors, t.err)
		if len(r.Failed) < maxFailed {
			r.Failed = append(r.Failed, t.began.Sub(since))
		}
		return
	}
	r.Longest = max(r.Longest, took)
	if took > slow {
		r.Slow++
	}
	client, _, _ := net.SplitHostPort(t.answer.Client)
	_, port, _ := net.SplitHostPort(t.answer.At)
	bump(r.Pods, t.answer.Pod)
	bump(r.Nodes, t.answer.Node)
	bump(r.Clients, client)
	bump(r.Ports, port)
}

func bump(m map[string]int, key string) {
	if _, known := m[key]; !known && len(m) >= maxKinds {
		key = "other"
	}
	m[key]++
}

func gap(tries []*try, now time.Time) time.Duration {
	longest, success := time.Duration(0), now
	for _, t := range slices.Backward(tries) {
		if t.err == "" && t.ended.Before(success) {
			success = t.ended
		}
		longest = max(longest, success.Sub(t.began))
	}
	return longest
}

func spell(tries []*try, now time.Time, slow time.Duration) time.Duration {
	longest := time.Duration(0)
	var first, last time.Time // troubled tries of the spell
	good := 0                 // tries since the last
	open := false             // nothing has succeeded since the last
	for _, t := range tries {
		switch {
		case t.troubled(slow):
			if first.IsZero() || t.began.Sub(last) > spellEndsAfter && good >= spellEndsTries {
				first = t.began
			}
			last, open, good = t.began, true, 0
		case open:
			longest, open, good = max(longest, t.ended.Sub(first)), false, 1
		default:
			good++
		}
	}
	if open {
		longest = max(longest, now.Sub(first))
	}
	return longest
}

// kind describes an error without its addresses, so that equal errors can be grouped.
func kind(err error) string {
	if errno, ok := errors.AsType[syscall.Errno](err); ok {
		return errno.Error()
	}
	if errors.Is(err, context.DeadlineExceeded) || errors.Is(err, os.ErrDeadlineExceeded) {
		return "timeout"
	}
	if e, ok := errors.AsType[net.Error](err); ok && e.Timeout() {
		return "timeout"
	}
	text := err.Error()
	return text[:min(len(text), maxText)]
}
