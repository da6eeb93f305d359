package node

import (
	"context"
	"slices"
	"strings"
	"sync"

	"github.com/mootkube/moot/node/control"
)

// board holds the status that components update and `moot status` reads.
type board struct {
	mu         sync.Mutex
	status     control.Status
	fillStatus func(*control.Status) // fills in the fields that are computed on each read
	started    bool                  // startup is complete, possibly with degraded components
}

func (b *board) setFillStatus(fillStatus func(*control.Status)) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.fillStatus = fillStatus
}

// setDegraded records why the node runs without a component. An empty why clears the entry.
func (b *board) setDegraded(name, why string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.status.Degraded = slices.DeleteFunc(b.status.Degraded, func(d string) bool { return strings.HasPrefix(d, name+": ") })
	if why != "" {
		b.status.Degraded = append(b.status.Degraded, name+": "+strings.ReplaceAll(why, "\n", "; "))
	}
	b.updateReadyLocked()
}

// start marks startup as complete and returns the degraded components.
func (b *board) start() (degraded []string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.started = true
	b.updateReadyLocked()
	return slices.Clone(b.status.Degraded)
}

func (b *board) hasStarted() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.started
}

func (b *board) updateReadyLocked() {
	if b.started {
		b.status.Ready, b.status.Reason = len(b.status.Degraded) == 0, strings.Join(b.status.Degraded, "; ")
	}
}

func (b *board) update(change func(*control.Status)) {
	b.mu.Lock()
	defer b.mu.Unlock()
	change(&b.status)
}

func (b *board) read() control.Status {
	b.mu.Lock()
	defer b.mu.Unlock()
	s := b.status
	s.Components = slices.Clone(s.Components)
	s.Degraded = slices.Clone(s.Degraded)
	if b.fillStatus != nil {
		b.fillStatus(&s)
	}
	return s
}

func (n *Node) statusComponent() component {
	return component{name: "status", stopWithin: quickStop, run: func(ctx context.Context, ready func()) error {
		return n.control.Serve(ctx, n.cfg.StatusSocket(), ready)
	}}
}
