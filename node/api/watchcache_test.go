package api

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/apiserver/pkg/storage"
)

// watchSource is a storage with a single watch, whose events come from the test.
type watchSource struct {
	storage.Interface
	events *watch.RaceFreeFakeWatcher
	opts   storage.ListOptions
}

func (s *watchSource) Watch(_ context.Context, _ string, opts storage.ListOptions) (watch.Interface, error) {
	s.opts = opts
	return s.events, nil
}

func watchUncached(t *testing.T, bookmarks bool) (*watchSource, watch.Interface) {
	t.Helper()
	source := &watchSource{events: watch.NewRaceFreeFake()}
	w, err := uncached{source}.Watch(t.Context(), "/", storage.ListOptions{Predicate: storage.SelectionPredicate{AllowWatchBookmarks: bookmarks}})
	if err != nil {
		t.Fatal(err)
	}
	return source, w
}

func TestUncachedWatchHasBookmarksOnRequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, allowed := range []bool{true, false} {
			source, w := watchUncached(t, allowed)
			w.Stop()
			synctest.Wait()
			if source.opts.ProgressNotify != allowed || !source.events.IsStopped() {
				t.Errorf("bookmarks allowed %v: requested %v, source stopped %v", allowed, source.opts.ProgressNotify, source.events.IsStopped())
			}
		}
	})
}

func TestUncachedWatchEndsForSlowClient(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		source, w := watchUncached(t, true)
		<-time.After(time.Hour) // time spent waiting for events does not count as slow
		source.events.Add(&corev1.Secret{})
		source.events.Delete(&corev1.Secret{})
		<-time.After(slowWatchLimit - time.Second)
		if event := <-w.ResultChan(); event.Type != watch.Added {
			t.Errorf("a client within the limit got %+v", event)
		}
		<-time.After(slowWatchLimit + time.Second)
		if event, open := <-w.ResultChan(); open || !source.events.IsStopped() {
			t.Errorf("a client beyond the limit got %+v; source stopped %v", event, source.events.IsStopped())
		}
	})
}

func TestUncachedWatchEndsForClientThatStaysBehind(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const events, each = 20, 7 * time.Second
		for kind, want := range map[watch.EventType]int{watch.Added: events, watch.Modified: int(slowWatchLimit / each)} {
			source, w := watchUncached(t, true)
			for range events {
				source.events.Action(kind, &corev1.Secret{})
			}
			got := 0
			for range events {
				<-time.After(each)
				if _, open := <-w.ResultChan(); open {
					got++
				}
			}
			w.Stop()
			if got != want {
				t.Errorf("%s: got %d events, want %d", kind, got, want)
			}
		}
	})
}
