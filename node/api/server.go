package api

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"path/filepath"
	"strconv"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"
	apiextensions "k8s.io/apiextensions-apiserver/pkg/generated/openapi"
	utilerrors "k8s.io/apimachinery/pkg/util/errors"
	utilnet "k8s.io/apimachinery/pkg/util/net"
	"k8s.io/apimachinery/pkg/util/wait"
	genericapiserver "k8s.io/apiserver/pkg/server"
	"k8s.io/client-go/rest"
	aggregator "k8s.io/kube-aggregator/pkg/apiserver"
	aggregation "k8s.io/kube-aggregator/pkg/generated/openapi"
	"k8s.io/kubernetes/cmd/kube-apiserver/app"
	"k8s.io/kubernetes/cmd/kube-apiserver/app/options"

	"github.com/mootkube/moot/gossip/crdt"
	"github.com/mootkube/moot/node/api/usage"
)

// RunsFor is how long a server can run. Upstream issues a certificate for its loopback clients at
// startup and never renews it.
const RunsFor = 3 * 365 * 24 * time.Hour

const (
	// stopWithin limits how long exec, port-forward and log streams delay a shutdown. Watches end
	// at once.
	stopWithin = 2 * time.Second
	// startWithin limits how long a shutdown waits for startup to finish.
	startWithin = 20 * time.Second
	// readyPoll is the interval between readiness checks during startup.
	readyPoll = 25 * time.Millisecond
)

// Server is one API server. The package comment describes its lifecycle.
type Server struct {
	cfg   Config
	opts  *options.ServerRunOptions
	ready chan struct{}
}

// New validates cfg and the user's arguments and sets the process's feature gates. It starts
// nothing.
func New(cfg Config) (*Server, error) {
	if err := cfg.Validate(); err != nil {
		return nil, fmt.Errorf("configure API server: %w", err)
	}
	opts, err := cfg.options()
	if err != nil {
		return nil, err
	}
	return &Server{cfg: cfg, opts: opts, ready: make(chan struct{})}, nil
}

// NodePorts returns the range of node ports for Services.
func (s *Server) NodePorts() utilnet.PortRange { return s.opts.ServiceNodePortRange }

// Ready returns a channel that is closed once the server answers requests and has finished startup.
func (s *Server) Ready() <-chan struct{} { return s.ready }

// Run serves until ctx ends. The store must already be serving on its socket.
func (s *Server) Run(ctx context.Context) error {
	rest.SetDefaultWarningHandler(rest.NoWarnings{}) // the daemon's clients use deprecated APIs on purpose
	listener, err := s.listen(ctx)
	if err != nil {
		return err
	}
	// The server closes the listener too, but only if it gets as far as serving.
	defer listener.Close() //nolint:errcheck // closed twice after a normal run
	s.opts.SecureServing.Listener = listener
	server, schemas, err := s.build(ctx)
	if err != nil {
		return fmt.Errorf("build API server: %w", err)
	}
	prepared, err := server.PrepareRun()
	if err != nil {
		return fmt.Errorf("prepare API server: %w", err)
	}
	schemas.forget()
	// A canceled post-start hook exits the process, so let startup finish before shutting down.
	serve, stop := context.WithCancel(context.WithoutCancel(ctx))
	defer stop()
	group, serve := errgroup.WithContext(serve)
	group.Go(func() error {
		if err := prepared.Run(serve); err != nil {
			return fmt.Errorf("serve API: %w", err)
		}
		if ctx.Err() == nil {
			return errors.New("serve API: stopped by itself")
		}
		return nil
	})
	group.Go(func() error { return s.awaitReady(serve, server.GenericAPIServer.LoopbackClientConfig) })
	group.Go(func() error {
		select {
		case <-ctx.Done():
			s.finishStart(serve)
			stop()
		case <-serve.Done():
		}
		return nil
	})
	return group.Wait()
}

// finishStart waits until the server is ready, for at most startWithin.
func (s *Server) finishStart(ctx context.Context) {
	timer := time.NewTimer(startWithin)
	defer timer.Stop()
	select {
	case <-s.ready:
	case <-ctx.Done():
	case <-timer.C:
	}
}

func (s *Server) listen(ctx context.Context) (net.Listener, error) {
	network := "tcp4"
	if s.cfg.NodeIP.Is6() || s.cfg.BothFamilies {
		network = "tcp" // both families
	}
	listener, err := (&net.ListenConfig{}).Listen(ctx, network, ":"+strconv.Itoa(s.cfg.Port))
	if errors.Is(err, syscall.EADDRINUSE) {
		return nil, fmt.Errorf("listen on port %d: another process has it; stop that or choose another with --api-port", s.cfg.Port)
	}
	if err != nil {
		return nil, fmt.Errorf("listen for API clients: %w", err)
	}
	return listener, nil
}

// build assembles the server chain. Some of its goroutines start here and end with the server.
func (s *Server) build(ctx context.Context) (*aggregator.APIAggregator, *schemas, error) {
	if err := auditByDefault(s.opts, filepath.Dir(s.cfg.EtcdSocket)); err != nil {
		return nil, nil, err
	}
	completed, err := s.opts.Complete(ctx)
	if err != nil {
		return nil, nil, err
	}
	if errs := completed.Validate(); len(errs) > 0 {
		return nil, nil, utilerrors.NewAggregate(errs)
	}
	config, err := app.NewConfig(completed)
	if err != nil {
		return nil, nil, err
	}
	// This hook renews a record every few seconds. The record is only used to forward requests to
	// API servers of other versions, which Moot does not do.
	config.KubeAPIs.ControlPlane.Generic.DisabledPostStartHooks.Insert("peer-endpoint-reconciler-controller")
	// The aggregator is the head of the chain, so its handlers see every request.
	head := &config.Aggregator.GenericConfig.Config
	resources := &versionFilter{newest: func() crdt.Revision { return crdt.Revision(s.cfg.Revision()) }, holds: s.cfg.InSharedHistory, catchUp: s.cfg.CatchUp}
	if s.cfg.Revision != nil {
		resources.install(head)
	}
	schemas := newSchemas()
	around := head.BuildHandlerChainFunc
	head.BuildHandlerChainFunc = func(h http.Handler, c *genericapiserver.Config) http.Handler {
		return around(plainLocalWatches(schemas.filterV2(usage.List(h))), c)
	}
	if !decidesAnonymous(s.opts.Authentication) {
		openProbes(head)
	}
	if s.cfg.Filter != nil {
		inner := head.BuildHandlerChainFunc
		head.BuildHandlerChainFunc = func(h http.Handler, c *genericapiserver.Config) http.Handler {
			return s.cfg.Filter(inner(h, c))
		}
	}
	if s.cfg.Leads != nil {
		(&leaderWrites{leads: s.cfg.Leads, stopped: ctx.Done()}).install(config)
	}
	changeStorage(config, &identities{
		cluster: s.cfg.Cluster, past: s.cfg.Past,
		namespaces: config.KubeAPIs.ControlPlane.VersionedInformers.Core().V1().Namespaces().Lister(),
	})
	if err := admitPolicies(config, s.cfg.Primary); err != nil {
		return nil, nil, err
	}
	ports, err := newPorts(config)
	if err != nil {
		return nil, nil, err
	}
	generic := config.KubeAPIs.ControlPlane.Generic
	generic.SkipOpenAPIInstallation = true // see schemas
	useOwnTypes(&config.ApiExtensions.GenericConfig.Config, apiextensions.GetOpenAPIDefinitions)
	useOwnTypes(&config.Aggregator.GenericConfig.Config, aggregation.GetOpenAPIDefinitions)
	complete, err := config.Complete()
	if err != nil {
		return nil, nil, err
	}
	server, err := app.CreateServerChain(complete)
	if err != nil {
		return nil, nil, err
	}
	resources.learnServices(server)
	for path, handler := range s.cfg.Paths {
		server.GenericAPIServer.Handler.NonGoRestfulMux.Handle(path, onlyGet(handler))
	}
	kube, ok := server.GenericAPIServer.NextDelegate().(*genericapiserver.GenericAPIServer)
	if !ok {
		return nil, nil, fmt.Errorf("find the server of built-in resources: it is a %T", server.GenericAPIServer.NextDelegate())
	}
	pods, nodes := config.KubeAPIs.ControlPlane.VersionedInformers.Core().V1().Pods(), config.KubeAPIs.ControlPlane.VersionedInformers.Core().V1().Nodes()
	if err := usage.Install(kube, usage.Config{
		Pods: pods.Lister(), Nodes: nodes.Lister(), Self: server.GenericAPIServer.LoopbackClientConfig, Leader: s.leader,
	}); err != nil {
		return nil, nil, err
	}
	if err := schemas.install(kube, generic, s.cfg.Args); err != nil {
		return nil, nil, err
	}
	server.GenericAPIServer.ShutdownTimeout = stopWithin
	if err := server.GenericAPIServer.AddPostStartHook("moot-bootstrap-roles", ensureRoles); err != nil {
		return nil, nil, err
	}
	if err := server.GenericAPIServer.AddPostStartHook(portsHook, ports.hook); err != nil {
		return nil, nil, err
	}
	return server, schemas, nil
}

// leader returns the client configuration for the leader's API server, or nil if there is no other
// node that leads.
func (s *Server) leader() *rest.Config {
	if s.cfg.Leader == nil {
		return nil
	}
	addr, ok := s.cfg.Leader()
	if !ok {
		return nil
	}
	keys := s.cfg.PKI
	return &rest.Config{Host: "https://" + addr.String(), TLSClientConfig: rest.TLSClientConfig{
		CAFile: keys.CA.Cert, CertFile: keys.KubeletClient.Cert, KeyFile: keys.KubeletClient.Key,
	}}
}

func onlyGet(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodGet && r.Method != http.MethodHead {
			w.Header().Set("Allow", "GET, HEAD")
			http.Error(w, "this path can only be read", http.StatusMethodNotAllowed)
			return
		}
		next.ServeHTTP(w, r)
	})
}

// awaitReady closes the ready channel once /readyz returns OK.
func (s *Server) awaitReady(ctx context.Context, config *rest.Config) error {
	config = rest.CopyConfig(config)
	config.Timeout = 15 * time.Second // a response takes seconds under emulation
	client, err := rest.HTTPClientFor(config)
	if err != nil {
		return fmt.Errorf("await API server: %w", err)
	}
	err = wait.PollUntilContextCancel(ctx, readyPoll, true, func(ctx context.Context) (bool, error) {
		req, err := http.NewRequestWithContext(ctx, http.MethodGet, config.Host+"/readyz", nil)
		if err != nil {
			return false, err
		}
		resp, err := client.Do(req)
		if err != nil {
			return false, nil // not listening yet
		}
		_ = resp.Body.Close() // fails if the request timed out; the poll retries
		return resp.StatusCode == http.StatusOK, nil
	})
	switch {
	case ctx.Err() != nil:
		return nil // stopped before it was ready
	case err != nil:
		return fmt.Errorf("await API server: %w", err)
	}
	close(s.ready)
	return nil
}
