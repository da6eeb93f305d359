package nodes

import (
	"context"
	"sync"
	"time"

	"golang.org/x/time/rate"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
)

const (
	workTimeout = 10 * time.Second // per job
	workRetry   = time.Second      // after a failure
	workNodes   = 16               // concurrent jobs for nodes
	workPods    = 32               // concurrent jobs for pods
)

// pool limits the number of concurrent jobs. Nodes and pods have separate pools, so that hanging
// pod writes do not delay the Node writes that make pods move.
type pool chan struct{}

// job is one action on one object.
type job struct {
	key  string // identifies the action and the object
	node string // the node whose report shows a failure
	// version is the object version that the job is based on. A job that succeeded is not repeated
	// for the same version. It is empty for periodic jobs.
	version string
	pool    pool
	limiter *rate.Limiter // rate limit for this kind of job, or nil
	run     func(context.Context) error
}

// work runs the node controller's jobs in the background. Each pass submits all jobs that it
// considers necessary. work skips those that are running or have succeeded for the same version.
// Only the node controller's goroutine calls it.
type work struct {
	wake        func()
	nodes, pods pool
	running     sync.WaitGroup

	now  time.Time     // start of the current pass
	next time.Duration // delay until the next pass

	mu   sync.Mutex
	jobs map[string]*jobState
}

// jobState is the state of a job that recent passes have submitted.
type jobState struct {
	asked   bool // submitted in this pass
	running bool
	done    string    // version it was done for
	doneAt  time.Time // zero: never
	retryAt time.Time // zero: at once
	stale   string    // version that hit a conflict; any other version is tried at once
	node    string
	err     string
}

func newWork(wake func()) *work {
	return &work{wake: wake, nodes: make(pool, workNodes), pods: make(pool, workPods), jobs: map[string]*jobState{}}
}

// begin starts a pass.
func (w *work) begin(now time.Time) {
	w.now, w.next = now, resyncPeriod
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, state := range w.jobs {
		state.asked = false
	}
}

// do starts j unless it is running, done, or waiting for a retry.
func (w *work) do(ctx context.Context, j job) { w.doEvery(ctx, j, 0) }

// doEvery is like do, but repeats the job after period.
func (w *work) doEvery(ctx context.Context, j job, period time.Duration) {
	w.mu.Lock()
	state := w.jobs[j.key]
	if state == nil {
		state = &jobState{node: j.node}
		w.jobs[j.key] = state
	}
	state.asked = true
	wait := state.retryAt.Sub(w.now)
	if state.stale != "" && state.stale != j.version {
		wait = 0
	}
	if period > 0 && !state.doneAt.IsZero() {
		wait = max(wait, state.doneAt.Add(period).Sub(w.now))
	}
	isDone := period == 0 && !state.doneAt.IsZero() && state.done == j.version
	busy := state.running || isDone
	w.mu.Unlock()
	switch {
	case busy:
		return
	case wait > 0:
		w.next = min(w.next, wait)
		return
	}
	select {
	case j.pool <- struct{}{}:
	default:
		w.next = min(w.next, busyRetry) // a job that ends also triggers a pass
		return
	}
	if j.limiter != nil && !j.limiter.AllowN(w.now, 1) {
		<-j.pool
		w.next = min(w.next, busyRetry)
		return
	}
	w.mu.Lock()
	state.running = true
	w.mu.Unlock()
	w.running.Go(func() { w.run(ctx, j, state) })
}

func (w *work) run(ctx context.Context, j job, state *jobState) {
	ctx, cancel := context.WithTimeout(ctx, workTimeout)
	defer cancel()
	err := j.run(ctx)
	<-j.pool
	w.mu.Lock()
	defer w.wake()
	defer w.mu.Unlock()
	state.running, state.stale, state.err = false, "", ""
	switch {
	case err == nil:
		state.done, state.doneAt, state.retryAt = j.version, time.Now(), time.Time{}
	case apierrors.IsConflict(err), apierrors.IsNotFound(err):
		// The object has changed. The informer will deliver the new version.
		state.stale, state.retryAt = j.version, time.Now().Add(workRetry)
	default:
		state.retryAt, state.err = time.Now().Add(workRetry), err.Error()
	}
}

// requeueAfter requests the next pass within d.
func (w *work) requeueAfter(d time.Duration) { w.next = min(w.next, d) }

// end ends a pass. It forgets the jobs that were not submitted, and returns the delay until the
// next job is due.
func (w *work) end() time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	for key, state := range w.jobs {
		if !state.asked && !state.running {
			delete(w.jobs, key)
		}
	}
	return max(w.next, reconcileDelay)
}

// failures are the last failures by node.
func (w *work) failures() map[string]string {
	w.mu.Lock()
	defer w.mu.Unlock()
	out := map[string]string{}
	for _, state := range w.jobs {
		if state.err != "" {
			out[state.node] = state.err
		}
	}
	return out
}

// wait returns when no job is running.
func (w *work) wait() { w.running.Wait() }
