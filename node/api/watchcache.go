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

	"github.com/mootkube/moot/gossip/etcd"
)

// uncachedResources is the default of --watch-cache-sizes. A watch cache keeps every
// object of a resource and at least its last 100 versions, on every node. ConfigMaps and
// Secrets are the largest objects, most clients watch them by name, and the store is in
// the same process. So they are served from the store.
const uncachedResources = "configmaps#0,secrets#0"

// slowWatchLimit is how long a client may stay behind. Then its watch is closed, because
// the store's client queues events without a limit. The client resumes the watch.
const slowWatchLimit = 30 * time.Second

// improveUncached adds three features of the watch cache to resources that have none:
// bookmarks, a limit for slow clients, and reads that do not wait for the leader.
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

// allowStale lets this node answer alone if the client accepts any resource version.
func allowStale(ctx context.Context, resourceVersion string) context.Context {
	if resourceVersion == "0" {
		return etcd.AllowStale(ctx)
	}
	return ctx
}

// Get implements [storage.Interface].
func (u uncached) Get(ctx context.Context, key string, opts storage.GetOptions, into runtime.Object) error {
	return u.Interface.Get(allowStale(ctx, opts.ResourceVersion), key, opts, into)
}

// GetList implements [storage.Interface].
func (u uncached) GetList(ctx context.Context, key string, opts storage.ListOptions, into runtime.Object) error {
	return u.Interface.GetList(allowStale(ctx, opts.ResourceVersion), key, opts, into)
}

// Watch sends bookmarks if the client allows them. Without them, an informer of a quiet
// resource falls behind compaction and has to list all objects again.
func (u uncached) Watch(ctx context.Context, key string, opts storage.ListOptions) (watch.Interface, error) {
	if opts.ResourceVersion == ancient && (opts.SendInitialEvents == nil || !*opts.SendInitialEvents) {
		return expiredWatcher(), nil
	}
	opts.ProgressNotify = opts.ProgressNotify || opts.Predicate.AllowWatchBookmarks
	source, err := u.Interface.Watch(allowStale(ctx, opts.ResourceVersion), key, opts)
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
	var behind time.Duration // spent waiting for the receiver since it last caught up
	for {
		if len(source.ResultChan()) == 0 {
			behind = 0
		}
		select {
		case event, open := <-source.ResultChan():
			if !open {
				return
			}
			start := time.Now()
			select {
			case to <- event:
			case <-time.After(slowWatchLimit - behind):
				return
			case <-stop:
				return
			}
			if event.Type != watch.Added { // a long initial list may take any time
				behind += time.Since(start)
			}
		case <-stop:
			return
		}
	}
}
