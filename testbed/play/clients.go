package main

import (
	"context"
	"sync"
	"time"

	"github.com/mootkube/moot/testbed/caller"
	"github.com/mootkube/moot/testbed/harness"
)

// clients send requests to the web service continuously, from outside the cluster.
type clients struct {
	crowd *caller.Crowd

	mu             sync.Mutex
	served, failed int
	lastAnswer     time.Time // start of the last answered request
	lastFailure    time.Time // start of the last failed request
}

func newClients(b *harness.Bed) (c *clients, err error) {
	c = &clients{}
	c.crowd, err = b.WebClients(c.count)
	return c, err
}

// run sends requests until ctx ends.
func (c *clients) run(ctx context.Context) { c.crowd.Run(ctx) }

func (c *clients) count(began time.Time, _ caller.Answer, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if err == nil {
		c.served++
		if began.After(c.lastAnswer) {
			c.lastAnswer = began
		}
		return
	}
	c.failed++
	if began.After(c.lastFailure) {
		c.lastFailure = began
	}
}

// take returns how many requests were served and failed since the last call.
func (c *clients) take() (served, failed int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	served, failed = c.served, c.failed
	c.served, c.failed = 0, 0
	return served, failed
}

// latest returns the start times of the last answered and the last failed request, or zero if there
// was none.
func (c *clients) latest() (answer, failure time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.lastAnswer, c.lastFailure
}
