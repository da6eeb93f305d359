package failure

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	appsv1 "k8s.io/api/apps/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/kubernetes"

	"github.com/mootkube/moot/testbed/harness"
)

func TestAfterLongestGap(t *testing.T) {
	began := time.Unix(100, 0)
	at := func(ms ...int) (a actions) {
		for _, m := range ms {
			a = append(a, began.Add(time.Duration(m)*time.Millisecond))
		}
		return a
	}
	for _, c := range []struct {
		of   actions
		want time.Duration
	}{
		{nil, 0}, {at(-50, -10), 0}, {at(-5000, 300), 300}, {at(-50, 50, 150, 2150, 2250), 2150}, {at(50, 2050, 2060, 2100), 2050},
	} {
		if got, _ := c.of.afterLongestGap(began); got != c.want*time.Millisecond {
			t.Errorf("%v: %s, want %d ms", c.of, got, c.want)
		}
	}
}

// workEvery is the interval between new Deployments.
const workEvery = 100 * time.Millisecond

// work keeps the controllers busy by creating Deployments with no pods, and records when each gets
// its ReplicaSet.
type work struct {
	stop    context.CancelFunc
	running sync.WaitGroup
	watch   watch.Interface

	mu     sync.Mutex
	done   []time.Time
	events chan struct{} // capacity one; signals a new entry in done
}

// actions are the moments at which controllers acted, in order.
type actions []time.Time

// startWork creates and watches objects through one node. The caller must call end.
func startWork(ctx context.Context, s *harness.Space, via string) (*work, error) {
	c, err := s.Client(via)
	if err != nil {
		return nil, err
	}
	sets, err := c.AppsV1().ReplicaSets(s.Name).Watch(ctx, metav1.ListOptions{})
	if err != nil {
		return nil, fmt.Errorf("watch on %s: %w", via, err)
	}
	ctx, cancel := context.WithCancel(ctx)
	w := &work{stop: cancel, watch: sets, events: make(chan struct{}, 1)}
	w.running.Go(func() { w.note() })
	w.running.Go(func() { makeWork(ctx, s, c) })
	return w, nil
}

// makeWork creates Deployments and ignores failures.
func makeWork(ctx context.Context, s *harness.Space, c kubernetes.Interface) {
	tick := time.NewTicker(workEvery)
	defer tick.Stop()
	for i := 0; ; i++ {
		name := fmt.Sprintf("work-%d", i)
		_, _ = c.AppsV1().Deployments(s.Name).Create(ctx, harness.Deployment(name, map[string]string{"app": name}, 0), metav1.CreateOptions{})
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
	}
}

func (w *work) note() {
	for e := range w.watch.ResultChan() {
		if _, ok := e.Object.(*appsv1.ReplicaSet); !ok || e.Type != watch.Added {
			continue
		}
		w.mu.Lock()
		w.done = append(w.done, time.Now())
		w.mu.Unlock()
		select {
		case w.events <- struct{}{}:
		default:
		}
	}
	close(w.events)
}

// next waits for an action after a moment.
func (w *work) next(ctx context.Context, after time.Time) error {
	ctx, cancel := context.WithTimeout(ctx, 3*time.Minute)
	defer cancel()
	for {
		w.mu.Lock()
		last := time.Time{}
		if len(w.done) > 0 {
			last = w.done[len(w.done)-1]
		}
		w.mu.Unlock()
		if last.After(after) {
			return nil
		}
		select {
		case _, ok := <-w.events:
			if !ok {
				return errors.New("the watch of the ReplicaSets ended")
			}
		case <-ctx.Done():
			return fmt.Errorf("no controller acts: %w", ctx.Err())
		}
	}
}

// end stops the work and returns the actions. It is idempotent.
func (w *work) end() actions {
	w.stop()
	w.watch.Stop()
	w.running.Wait()
	return w.done
}

// afterLongestGap finds the longest gap between actions that ended after began. It returns the
// gap's end, relative to began, and its length.
func (a actions) afterLongestGap(began time.Time) (end, longest time.Duration) {
	last := began
	for _, at := range a {
		if !at.After(began) {
			continue
		}
		if gap := at.Sub(last); gap > longest {
			longest, end = gap, at.Sub(began)
		}
		last = at
	}
	return end, longest
}
