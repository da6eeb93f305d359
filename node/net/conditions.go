package net

import (
	"maps"
	"slices"
	"sync"

	"github.com/mootkube/moot/node/health"
)

// problems holds the messages for the administrator, by code.
type problems struct {
	mu       sync.Mutex
	messages map[health.Code][]string
}

// warn replaces the problems with a code.
func (a *Agent) warn(code health.Code, messages []string) {
	a.problems.mu.Lock()
	defer a.problems.mu.Unlock()
	if a.problems.messages == nil {
		a.problems.messages = map[health.Code][]string{}
	}
	a.problems.messages[code] = messages
}

// Conditions returns the current problems of the pod network. It may be called at any time.
func (a *Agent) Conditions() (found []health.Condition) {
	a.problems.mu.Lock()
	defer a.problems.mu.Unlock()
	for _, code := range slices.Sorted(maps.Keys(a.problems.messages)) {
		found = append(found, health.Each(code, a.problems.messages[code]...)...)
	}
	return found
}
