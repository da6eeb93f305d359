package sched

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"time"

	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/util/wait"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"
)

// ErrLeftBehind means that a controller did not stop in time. It can no longer reach the API
// server, but its memory is not freed.
var ErrLeftBehind = errors.New("a controller did not stop in time and was abandoned without API access")

// term is one run of leadership.
type term struct {
	cfg      *Config
	apiProxy *apiProxy
	watchdog *watchdog
	dir      string // this term's files
}

// Run leads until ctx ends, and then returns nil or [ErrLeftBehind]. It returns earlier only if a
// controller fails. Terms must not overlap in a process.
func Run(ctx context.Context, cfg Config) (err error) {
	if err := cfg.Validate(); err != nil {
		return fmt.Errorf("configure term: %w", err)
	}
	dir := filepath.Join(cfg.StateDir, "term")
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return fmt.Errorf("create directory of the term: %w", err)
	}
	defer func() {
		if rmErr := os.RemoveAll(dir); rmErr != nil && err == nil {
			err = fmt.Errorf("remove directory of the term: %w", rmErr)
		}
	}()
	watchdog, err := newWatchdog(cfg.MaxPause)
	if err != nil {
		return err
	}
	apiProxy, err := startProxy(ctx, cfg.Term, cfg.API, watchdog)
	if err != nil {
		return err
	}
	t := &term{cfg: &cfg, apiProxy: apiProxy, watchdog: watchdog, dir: dir}
	return t.run(ctx)
}

// run starts the controllers and waits until ctx ends or one of them fails. Then it revokes the
// proxy and waits for the controllers.
func (t *term) run(ctx context.Context) error {
	inner, end := context.WithCancelCause(ctx)
	defer end(nil)
	if t.cfg.Exits != nil {
		stop := func(err error) { end(err) }
		t.cfg.Exits.end.Store(&stop)
		defer t.cfg.Exits.end.CompareAndSwap(&stop, nil)
	}
	// The controllers get a separate context, so that the proxy is revoked before they stop.
	work, stopWork := context.WithCancel(context.WithoutCancel(ctx))
	defer stopWork()

	watchdogDone := make(chan struct{})
	go func() {
		defer close(watchdogDone)
		if err := t.watchdog.run(inner); err != nil {
			t.apiProxy.closeAll()
			end(err)
		}
	}()
	defer func() { end(nil); <-watchdogDone }()

	config, err := t.leaderConfig()
	var clients leaderClients
	if err == nil {
		clients, err = newLeaderClients(config)
	}
	if err == nil {
		err = awaitAPI(inner, config)
	}
	if err != nil || inner.Err() != nil {
		t.apiProxy.revoke()
		return endError(ctx, errors.Join(err, context.Cause(inner)))
	}
	t.cfg.Log.Info("leading", "term", t.cfg.Term)
	controllers := t.controllers(clients)
	done := make(chan struct{}, len(controllers))
	for name, controller := range controllers {
		go func() {
			defer func() { done <- struct{}{} }()
			failed := errExit // remains if upstream ends the goroutine
			defer func() { end(fmt.Errorf("%s: %w", name, failed)) }()
			if failed = controller(work); failed == nil {
				failed = errors.New("stopped by itself")
			}
		}()
	}
	<-inner.Done()
	t.apiProxy.revoke()
	stopWork()
	t.cfg.Log.Info("no longer leading", "term", t.cfg.Term)
	err = context.Cause(inner)
	timeout := time.NewTimer(t.cfg.StopWithin)
	defer timeout.Stop()
	for range controllers {
		select {
		case <-done:
		case <-timeout.C:
			return errors.Join(ErrLeftBehind, endError(ctx, err))
		}
	}
	return endError(ctx, err)
}

// controllers returns everything that runs in a term, by name. Add a new controller here, and its
// permissions to [LeaderRules].
func (t *term) controllers(clients leaderClients) map[string]func(context.Context) error {
	toEndpoints, toNodes := make(chan struct{}, 1), make(chan struct{}, 1)
	controllers := map[string]func(context.Context) error{
		"controllers": t.runControllers,
		"scheduler":   t.runScheduler,
		"endpoints":   func(ctx context.Context) error { return t.runAPIEndpoints(ctx, clients.bounded, toEndpoints) },
		"addresses":   func(ctx context.Context) error { return t.runIPAddressRepair(ctx, clients.watching) },
		"unique":      func(ctx context.Context) error { return t.runServiceConflicts(ctx, clients.watching) },
		"balancers":   func(ctx context.Context) error { return t.runLoadBalancers(ctx, clients.watching) },
		"members":     func(ctx context.Context) error { return fanOut(ctx, t.cfg.Changed, toEndpoints, toNodes) },
	}
	if t.cfg.Nodes != nil {
		controllers["nodes"] = func(ctx context.Context) error { return t.runNodeController(ctx, clients.watching, toNodes) }
		controllers["pods"] = func(ctx context.Context) error { return t.runFiltered(ctx, clients.watching) }
	}
	if t.cfg.Component != nil {
		controllers["side"] = func(ctx context.Context) error { return fanOut(ctx, t.cfg.Component.Changed, toNodes) }
	}
	if t.cfg.Remove != nil {
		controllers["machines"] = func(ctx context.Context) error { return t.runAutoscaler(ctx, clients.watching) }
	}
	return controllers
}

// fanOut forwards each signal to all channels in to until ctx ends. These must have a buffer of
// one.
func fanOut(ctx context.Context, from <-chan struct{}, to ...chan<- struct{}) error {
	for {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-from:
		}
		for _, ch := range to {
			select {
			case ch <- struct{}{}:
			default:
			}
		}
	}
}

// endError returns nil if the caller ended the term. Errors during shutdown do not matter;
// upstream's scheduler always returns one.
func endError(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return nil
	}
	return err
}

func (t *term) leaderConfig() (*rest.Config, error) {
	path, err := t.termKubeconfig(t.cfg.Leader, "leader")
	if err != nil {
		return nil, err
	}
	config, err := clientcmd.BuildConfigFromFlags("", path)
	if err != nil {
		return nil, fmt.Errorf("load kubeconfig of the leader: %w", err)
	}
	config.UserAgent = "moot-leader"
	config.QPS = -1 // the API server is in the same process
	config.Timeout = 10 * time.Second
	return config, nil
}

// leaderClients are the API clients with the leader's identity.
type leaderClients struct {
	bounded  kubernetes.Interface // requests time out
	watching kubernetes.Interface // no timeout, for watches
}

func newLeaderClients(config *rest.Config) (clients leaderClients, err error) {
	if clients.bounded, err = kubernetes.NewForConfig(config); err != nil {
		return clients, fmt.Errorf("create client of the leader: %w", err)
	}
	config = rest.CopyConfig(config)
	config.Timeout = 0
	config.ContentType, config.AcceptContentTypes = runtime.ContentTypeProtobuf, runtime.ContentTypeProtobuf+","+runtime.ContentTypeJSON
	if clients.watching, err = kubernetes.NewForConfig(config); err != nil {
		return clients, fmt.Errorf("create watching client of the leader: %w", err)
	}
	return clients, nil
}

// awaitAPI returns once the API server is ready. Upstream gives up after some seconds, and does not
// release its informers' name then.
func awaitAPI(ctx context.Context, config *rest.Config) error {
	client, err := rest.HTTPClientFor(config)
	if err != nil {
		return fmt.Errorf("create client of the leader: %w", err)
	}
	err = wait.PollUntilContextCancel(ctx, 100*time.Millisecond, true, func(ctx context.Context) (bool, error) {
		req, err := http.NewRequestWithContext(ctx, http.MethodGet, config.Host+"/readyz", nil)
		if err != nil {
			return false, err
		}
		resp, err := client.Do(req)
		if err != nil {
			return false, nil // not up yet
		}
		_ = resp.Body.Close() // fails if the request timed out; poll again
		return resp.StatusCode == http.StatusOK, nil
	})
	if err != nil {
		return fmt.Errorf("await API server: %w", err)
	}
	return nil
}
