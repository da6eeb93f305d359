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
	"k8s.io/client-go/tools/record"

	"github.com/mootkube/moot/gossip/wake"
	"github.com/mootkube/moot/sched/kube"
	"github.com/mootkube/moot/sched/nodes"
	"github.com/mootkube/moot/sched/scaler"
	"github.com/mootkube/moot/sched/services"
)

// ErrLeftBehind means that a controller did not stop in time. It can no longer reach the API
// server, but its memory is not freed.
var ErrLeftBehind = errors.New("a controller did not stop in time and was abandoned without API access")

// tenure is one run of leadership.
type tenure struct {
	cfg      *Config
	apiProxy *apiProxy
	watchdog *watchdog
	dir      string // this tenure's files
}

// Run leads until ctx ends, and then returns nil or [ErrLeftBehind]. It returns earlier only if a
// controller fails. Tenures must not overlap in a process.
func Run(ctx context.Context, cfg Config) (err error) {
	if err := cfg.Validate(); err != nil {
		return fmt.Errorf("configure tenure: %w", err)
	}
	dir := filepath.Join(cfg.StateDir, "term")
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return fmt.Errorf("create directory of the tenure: %w", err)
	}
	defer func() {
		if rmErr := os.RemoveAll(dir); rmErr != nil && err == nil {
			err = fmt.Errorf("remove directory of the tenure: %w", rmErr)
		}
	}()
	watchdog, err := newWatchdog(cfg.MaxPause)
	if err != nil {
		return err
	}
	apiProxy, err := startProxy(ctx, cfg.Tenure, cfg.API, watchdog)
	if err != nil {
		return err
	}
	t := &tenure{cfg: &cfg, apiProxy: apiProxy, watchdog: watchdog, dir: dir}
	return t.run(ctx)
}

// run starts the controllers and waits until ctx ends or one of them fails. Then it revokes the
// proxy and waits for the controllers.
func (t *tenure) run(ctx context.Context) error {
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
		clients.controllers, err = t.restConfig(t.cfg.Controllers, "nodes")
	}
	if err == nil {
		err = awaitAPI(inner, config)
	}
	if err != nil || inner.Err() != nil {
		t.apiProxy.revoke()
		return endError(ctx, errors.Join(err, context.Cause(inner)))
	}
	t.cfg.Log.Info("leading", "tenure", t.cfg.Tenure)
	controllers := t.controllers(clients, kube.Recorder(work, clients.watching, "moot", ""))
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
	t.cfg.Log.Info("no longer leading", "tenure", t.cfg.Tenure)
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

// controllers returns everything that runs in a tenure, by name. Add a new controller here, and its
// permissions to [LeaderRules].
func (t *tenure) controllers(clients leaderClients, events record.EventRecorder) map[string]func(context.Context) error {
	toEndpoints, toNodes := wake.New(), wake.New()
	s := services.Controllers{APIServers: t.cfg.APIServers, NodePorts: t.cfg.NodePorts, Events: events, Log: t.cfg.Log}
	controllers := map[string]func(context.Context) error{
		"controllers": t.runControllers,
		"scheduler":   t.runScheduler,
		"endpoints":   func(ctx context.Context) error { return s.RunAPIEndpoints(ctx, clients.bounded, toEndpoints) },
		"addresses":   func(ctx context.Context) error { return s.RepairIPAddresses(ctx, clients.watching) },
		"unique":      func(ctx context.Context) error { return s.ResolveConflicts(ctx, clients.watching) },
		"balancers":   func(ctx context.Context) error { return s.RunLoadBalancers(ctx, clients.watching) },
		"members":     func(ctx context.Context) error { return fanOut(ctx, t.cfg.Changed, toEndpoints, toNodes) },
	}
	if t.cfg.Nodes != nil {
		shared := nodes.Clients{Leader: clients.watching, Controllers: clients.controllers, Events: events}
		controllers["nodes"] = func(ctx context.Context) error {
			_, taken, err := t.cfg.controllerOptions("")
			if err != nil {
				return err
			}
			return nodes.Run(ctx, &t.cfg.Config, shared, taken, toNodes)
		}
		controllers["pods"] = func(ctx context.Context) error {
			_, taken, err := t.cfg.controllerOptions("")
			if err != nil {
				return err
			}
			return nodes.RunFiltered(ctx, &t.cfg.Config, shared, taken)
		}
	}
	if t.cfg.Component != nil {
		controllers["side"] = func(ctx context.Context) error { return fanOut(ctx, t.cfg.Component.Changed, toNodes) }
	}
	if t.cfg.Remove != nil {
		cfg := &scaler.Config{Node: t.cfg.Node, Nodes: t.cfg.Nodes, Remove: t.cfg.Remove, Log: t.cfg.Log}
		controllers["machines"] = func(ctx context.Context) error { return scaler.Run(ctx, cfg, clients.watching, events) }
	}
	return controllers
}

// fanOut forwards each signal to all channels in to until ctx ends.
func fanOut(ctx context.Context, from <-chan struct{}, to ...wake.Signal) error {
	for {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-from:
		}
		for _, ch := range to {
			ch.Fire()
		}
	}
}

// endError returns nil if the caller ended the tenure. Errors during shutdown do not matter;
// upstream's scheduler always returns one.
func endError(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return nil
	}
	return err
}

func (t *tenure) leaderConfig() (*rest.Config, error) {
	config, err := t.restConfig(t.cfg.Leader, "leader")
	if err != nil {
		return nil, err
	}
	config.UserAgent = "moot-leader"
	config.QPS = -1 // the API server is in the same process
	config.Timeout = 10 * time.Second
	return config, nil
}

// leaderClients are the API clients with the leader's identity.
type leaderClients struct {
	bounded     kubernetes.Interface // requests time out
	watching    kubernetes.Interface // no timeout, for watches
	controllers *rest.Config         // the identity of upstream's controllers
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
