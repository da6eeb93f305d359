package harm

import (
	"context"
	"fmt"
	"io"
	"slices"
	"sync"
	"time"
)

// watcher polls every node's API during a cell, because the sides of a partition have different
// pods.
type watcher struct {
	d        *deployment
	observer Role
	began    time.Time
	log      io.Writer // gets each change

	mu          sync.Mutex
	unreachable []string        // nodes whose pods do not count as replicas, whatever the API says
	latest      map[Role]podSet // nil if the last request failed
	most        int
	mostOf      map[string]int
	short       map[string]time.Time // when the observer last saw too few replicas
}

func newWatcher(d *deployment, c Cell, began time.Time, log io.Writer) *watcher {
	w := &watcher{
		d: d, observer: c.observer(), began: began, log: log,
		latest: map[Role]podSet{}, mostOf: map[string]int{}, short: map[string]time.Time{},
	}
	for r, node := range d.nodes {
		if !c.reaches(w.observer, r) {
			w.unreachable = append(w.unreachable, node)
		}
	}
	return w
}

// run polls until ctx ends.
func (w *watcher) run(ctx context.Context) {
	var polls sync.WaitGroup
	for r := range w.d.nodes {
		polls.Go(func() {
			var last podSet
			for tick := time.Tick(time.Second); ; {
				one, cancel := context.WithTimeout(ctx, 3*time.Second)
				pods, _ := w.d.pods(one, r) // faults make it fail
				cancel()
				if ctx.Err() != nil {
					return
				}
				w.note(r, last, pods)
				if pods != nil {
					last = pods
				}
				select {
				case <-tick:
				case <-ctx.Done():
				}
			}
		})
	}
	polls.Wait()
}

func (w *watcher) note(via Role, last, pods podSet) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.latest[via] = pods; pods == nil {
		return
	}
	total := 0
	for _, load := range w.d.workloads {
		own := pods[load.name]
		total += len(own)
		w.mostOf[load.name] = max(w.mostOf[load.name], len(own))
		if via == w.observer && pods.serving(load, w.unreachable...) < len(load.on) {
			w.short[load.name] = time.Now()
		}
		if last != nil && !slices.Equal(own, last[load.name]) {
			fmt.Fprintf(w.log, "%5.1f s  API of %s  %s: %v\n", time.Since(w.began).Seconds(), w.d.nodes[via], load.name, own)
		}
	}
	w.most = max(w.most, total)
}

// faultEnded lets the victims' pods count again.
func (w *watcher) faultEnded() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.unreachable = nil
	fmt.Fprintf(w.log, "%5.1f s  the fault has ended\n", time.Since(w.began).Seconds())
}

// recovered reports whether every node's API answers and has the replicas of a workload, or shows
// that they will never return.
func (w *watcher) recovered(load workload) (recovered, hopeless bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	recovered, hopeless = true, true
	for r := range w.d.nodes {
		pods := w.latest[r]
		recovered = recovered && pods.complete(load)
		hopeless = hopeless && pods != nil && pods.hopeless(load)
	}
	return recovered, hopeless
}
