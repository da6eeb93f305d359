package api

import (
	"context"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/apiserver/pkg/registry/generic"
	"k8s.io/apiserver/pkg/storage"
	"k8s.io/apiserver/pkg/storage/cacher"
	"k8s.io/apiserver/pkg/storage/storagebackend"
	"k8s.io/apiserver/pkg/storage/storagebackend/factory"
	"k8s.io/client-go/tools/cache"
)

// uncachedResources is the default of --watch-cache-sizes. A watch cache keeps every
// object of a resource and at least its last 100 versions, on every node. ConfigMaps and
// Secrets are the largest objects, most clients watch them by name, and the store is in
// the same process. So they are served from the store.
const uncachedResources = "configmaps#0,secrets#0"

// slowWatchLimit is how long an event may wait for a client. Then the watch is closed,
// because the store's client queues events without a limit. The client resumes the watch.
const slowWatchLimit = 30 * time.Second

// improveUncached adds two features of the watch cache to resources that have none:
// bookmarks, and a limit for slow clients.
func improveUncached(options *generic.RESTOptions) {
	inner := options.Decorator
	options.Decorator = func(
		config *storagebackend.ConfigForResource, prefix string, keyFunc func(runtime.Object) (string, error),
		newFunc, newListFunc func() runtime.Object, attributes storage.AttrFunc,
		triggers storage.IndexerFuncs, indexers *cache.Indexers,
	) (storage.Interface, factory.DestroyFunc, error) {
		made, destroy, err := inner(config, prefix, keyFunc, newFunc, newListFunc, attributes, triggers, indexers)
		if _, cached := made.(*cacher.CacheDelegator); cached || err != nil {
			return made, destroy, err
		}
		return uncached{made}, destroy, nil
	}
}

// uncached is the storage of a resource without a watch cache.
type uncached struct{ storage.Interface }

// Watch sends bookmarks if the client allows them. Without them, an informer of a quiet
// resource falls behind compaction and has to list all objects again.
func (u uncached) Watch(ctx context.Context, key string, opts storage.ListOptions) (watch.Interface, error) {
	if opts.ResourceVersion == ancient && (opts.SendInitialEvents == nil || !*opts.SendInitialEvents) {
		return expiredWatcher(), nil
	}
	opts.ProgressNotify = opts.ProgressNotify || opts.Predicate.AllowWatchBookmarks
	source, err := u.Interface.Watch(ctx, key, opts)
	if err != nil {
		return nil, err
	}
	events := make(chan watch.Event)
	proxy := watch.NewProxyWatcher(events)
	go forwardEvents(source, events, proxy.StopChan())
	return proxy, nil
}

// expiredWatcher has one event, which tells the client to list again. A watch cache
// answers so for [ancient]; a store that has never compacted would replay its history.
func expiredWatcher() watch.Interface {
	events := make(chan watch.Event, 1)
	events <- watch.Event{Type: watch.Error, Object: &apierrors.NewResourceExpired("too old resource version: " + ancient).ErrStatus}
	close(events)
	return watch.NewProxyWatcher(events)
}

// forwardEvents returns when source ends, stop is closed or the receiver is too slow.
func forwardEvents(source watch.Interface, to chan<- watch.Event, stop <-chan struct{}) {
	defer close(to)
	defer source.Stop()
	for {
		select {
		case event, open := <-source.ResultChan():
			if !open {
				return
			}
			select {
			case to <- event:
			case <-time.After(slowWatchLimit):
				return
			case <-stop:
				return
			}
		case <-stop:
			return
		}
	}
}
