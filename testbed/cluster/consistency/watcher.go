package consistency

import (
	"context"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/watch"

	"github.com/mootkube/moot/testbed/history"
)

// watchFor is how long a follower uses a watch before it starts a new one.
const watchFor = 5 * time.Second

// follower lists the ConfigMaps once and then follows them with a series of watches, each through
// another node if it moves. It relists only if a node refuses to resume.
type follower struct {
	*client
	moves   bool
	version string // last version received; "": list first
	watches []history.Watch
	refused int // how often a version was too old for a node
}

// follow runs until ctx ends or it has seen the last object.
func (f *follower) follow(ctx context.Context, last string) {
	wait := time.NewTicker(observeEvery)
	defer wait.Stop()
	for ctx.Err() == nil {
		node := f.preferredNode()
		if f.moves {
			node = f.anywhere()
		}
		done := false
		if f.version == "" {
			done = f.list(ctx, node, last)
		} else {
			done = f.watch(ctx, node, last)
		}
		if done {
			return
		}
		select {
		case <-wait.C:
		case <-ctx.Done():
		}
	}
}

func (f *follower) list(ctx context.Context, node, last string) (done bool) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	all, err := f.apis[node].CoreV1().ConfigMaps(f.Name).List(ctx, metav1.ListOptions{})
	if err != nil {
		return false
	}
	w := history.Watch{Client: f.id, Listed: time.Since(f.record.began), Version: versionOf(all.ResourceVersion)}
	for _, m := range all.Items {
		w.Values = append(w.Values, m.Data[valueField])
		done = done || m.Name == last
	}
	f.watches = append(f.watches, w)
	f.version = all.ResourceVersion
	return done
}

func (f *follower) watch(ctx context.Context, node, last string) (done bool) {
	ctx, cancel := context.WithTimeout(ctx, watchFor)
	defer cancel()
	events, err := f.apis[node].CoreV1().ConfigMaps(f.Name).Watch(ctx, metav1.ListOptions{ResourceVersion: f.version, AllowWatchBookmarks: true})
	if err != nil {
		f.failed(err)
		return false
	}
	defer events.Stop()
	w := &f.watches[len(f.watches)-1]
	for e := range events.ResultChan() {
		m, ok := e.Object.(*corev1.ConfigMap)
		if !ok {
			f.failed(apierrors.FromObject(e.Object))
			return false
		}
		f.version = m.ResourceVersion
		w.Events = append(w.Events, history.Event{
			Node: node, Key: m.Name, Value: m.Data[valueField], Version: versionOf(m.ResourceVersion),
			Deleted: e.Type == watch.Deleted, Bookmark: e.Type == watch.Bookmark,
		})
		if m.Name == last {
			return true
		}
	}
	return false
}

// failed makes the follower relist if the node does not know its version.
func (f *follower) failed(err error) {
	if apierrors.IsResourceExpired(err) || apierrors.IsGone(err) {
		f.refused++
		f.version = ""
	}
}
