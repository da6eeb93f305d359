package main

import (
	"slices"
	"sync"
	"time"

	"github.com/mootkube/moot/testbed/caller"
)

// request is one client request.
type request struct {
	began time.Time
	pod   string // who answered; empty: it failed
}

// record holds all client requests.
type record struct {
	mu       sync.Mutex
	requests []request
}

func (r *record) note(began time.Time, a caller.Answer, err error) {
	one := request{began: began, pod: a.Pod}
	if err != nil {
		one.pod = ""
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.requests = append(r.requests, one)
}

// since lists the requests that started at or after t, in order.
func (r *record) since(t time.Time) []request {
	r.mu.Lock()
	defer r.mu.Unlock()
	out := slices.DeleteFunc(slices.Clone(r.requests), func(q request) bool { return q.began.Before(t) })
	slices.SortFunc(out, func(a, b request) int { return a.began.Compare(b.began) })
	return out
}

// trouble summarizes the failures that clients saw.
type trouble struct {
	Seconds int           `json:"seconds"` // in which requests failed
	Failed  float64       `json:"failed"`  // fraction of the requests in those seconds
	Until   time.Duration `json:"until"`   // when the last failed request started
}

// troubles counts by whole seconds after t.
func troubles(requests []request, t time.Time) (out trouble) {
	all, failed := map[int]int{}, map[int]int{}
	for _, q := range requests {
		second := int(q.began.Sub(t) / time.Second)
		all[second]++
		if q.pod == "" {
			failed[second]++
			out.Until = q.began.Sub(t)
		}
	}
	asked, lost := 0, 0
	for second, n := range failed {
		asked, lost = asked+all[second], lost+n
	}
	out.Seconds, out.Failed = len(failed), float64(lost)/float64(max(1, asked))
	return out
}

// complete returns when that many distinct replicas had answered requests that started after t.
func complete(requests []request, t time.Time, replicas int) (at time.Time, ok bool) {
	seen := map[string]bool{}
	for _, q := range requests {
		if q.pod == "" || q.began.Before(t) {
			continue
		}
		if seen[q.pod] = true; len(seen) == replicas {
			return q.began, true
		}
	}
	return at, false
}
