package main

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"slices"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/mootkube/moot/node/dashboard"
	"github.com/mootkube/moot/testbed"
	"github.com/mootkube/moot/testbed/harness"
)

const (
	lookEvery = 250 * time.Millisecond
	answerIn  = 2 * time.Second // timeout of one request; a node may be overloaded
	stale     = 5 * time.Second // age at which a pod list is ignored
)

// nodeView is a node's observed state at one instant.
type nodeView struct {
	dashboard.Node

	leader string       // the leader that it follows
	digest string       // of its replica
	pods   []corev1.Pod // all pods of the web service, as it knows them
	listed time.Time    // when it listed them
}

// watcher polls the cluster from outside, through each node's own status and API.
type watcher struct {
	bed *harness.Bed

	mu    sync.Mutex
	last  []nodeView
	began time.Time     // when the last poll began
	more  chan struct{} // closed by the next poll
}

func newWatcher(b *harness.Bed) *watcher { return &watcher{bed: b, more: make(chan struct{})} }

// run polls until ctx ends, and calls see with each result.
func (w *watcher) run(ctx context.Context, see func([]nodeView)) error {
	tick := time.NewTicker(lookEvery)
	defer tick.Stop()
	for {
		began := time.Now()
		views, err := w.look(ctx)
		if ctx.Err() != nil {
			return nil
		}
		if err != nil {
			return err
		}
		w.mu.Lock()
		w.last, w.began = views, began
		close(w.more)
		w.more = make(chan struct{})
		w.mu.Unlock()
		see(views)
		select {
		case <-tick.C:
		case <-ctx.Done():
			return nil
		}
	}
}

// seen returns the result of the last poll.
func (w *watcher) seen() []nodeView {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.last
}

// next waits for the next poll, and returns its result and start time.
func (w *watcher) next(ctx context.Context) (views []nodeView, began time.Time, err error) {
	w.mu.Lock()
	more := w.more
	w.mu.Unlock()
	select {
	case <-more:
	case <-ctx.Done():
		return nil, began, ctx.Err()
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.last, w.began, nil
}

// look polls all nodes.
func (w *watcher) look(ctx context.Context) ([]nodeView, error) {
	st, err := w.bed.Status(ctx)
	if err != nil {
		return nil, err
	}
	views := make([]nodeView, len(st.Nodes))
	for i, v := range w.seen() {
		if isOn(v) && time.Since(v.listed) < stale {
			views[i].pods, views[i].listed = v.pods, v.listed // its API may not answer in time
		}
	}
	var all sync.WaitGroup
	for i, n := range st.Nodes {
		views[i].Node = dashboard.Node{Name: n.Name, State: dashboard.Off}
		if n.Power == testbed.NodePaused {
			views[i].State = dashboard.Paused
		}
		if n.Power == testbed.NodeOn && n.Ready {
			all.Go(func() { w.ask(ctx, n, &views[i]) })
		}
	}
	all.Wait()
	setSides(views, st.Cuts)
	for i := range views {
		views[i].Pods = ready(views, i)
	}
	return views, nil
}

// ask gets a node's status. A node that does not respond in time counts as off.
func (w *watcher) ask(ctx context.Context, n testbed.NodeStatus, v *nodeView) {
	ctx, cancel := context.WithTimeout(ctx, answerIn)
	defer cancel()
	var said struct {
		Leader string `json:"leader"`
		Digest string `json:"digest"`
	}
	if err := status(ctx, n.InitPID, &said); err != nil {
		return
	}
	v.State, v.leader, v.digest = dashboard.On, said.Leader, said.Digest
	v.Leads = said.Leader == n.Name
	client, err := w.bed.Client(n.Name)
	if err != nil {
		return
	}
	if pods, err := client.CoreV1().Pods(metav1.NamespaceDefault).List(ctx, metav1.ListOptions{LabelSelector: "app=web", ResourceVersion: "0"}); err == nil {
		v.pods, v.listed = pods.Items, time.Now()
	}
}

// status queries the daemon's socket through the node's init process. Running `moot status` twice a
// second would slow the nodes down.
func status(ctx context.Context, pid int, out any) error {
	client := http.Client{Transport: &http.Transport{
		DisableKeepAlives: true,
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			var d net.Dialer
			return d.DialContext(ctx, "unix", fmt.Sprintf("/proc/%d/root/run/moot/moot.sock", pid))
		},
	}}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://moot/status", nil)
	if err != nil {
		return err
	}
	resp, err := client.Do(req)
	if err != nil {
		return err
	}
	defer func() { _ = resp.Body.Close() }()
	return json.NewDecoder(resp.Body).Decode(out)
}

// setSides numbers the sets of nodes that reach each other.
func setSides(views []nodeView, cuts [][2]string) {
	side := 0
	for i := range views {
		if views[i].State == dashboard.Off || views[i].Side > 0 {
			continue
		}
		side++
		for grown := true; grown; {
			views[i].Side, grown = side, false
			for j := range views {
				if views[j].State != dashboard.Off && views[j].Side == 0 && linked(views, j, side, cuts) {
					views[j].Side, grown = side, true
				}
			}
		}
	}
}

// linked reports whether node i reaches a node of a side.
func linked(views []nodeView, i, side int, cuts [][2]string) bool {
	return slices.ContainsFunc(views, func(v nodeView) bool {
		return v.Side == side && !slices.ContainsFunc(cuts, func(c [2]string) bool {
			return c == [2]string{v.Name, views[i].Name} || c == [2]string{views[i].Name, v.Name}
		})
	})
}

// ready counts the ready pods on node i, according to that node.
func ready(views []nodeView, i int) int {
	n := 0
	for _, pod := range views[i].pods {
		if pod.Spec.NodeName == views[i].Name && pod.DeletionTimestamp == nil && serves(pod) {
			n++
		}
	}
	return n
}

func serves(pod corev1.Pod) bool {
	return slices.ContainsFunc(pod.Status.Conditions, func(c corev1.PodCondition) bool {
		return c.Type == corev1.PodReady && c.Status == corev1.ConditionTrue
	})
}
