package etcd

import (
	"context"
	"errors"
	"fmt"
	"math"
	"net"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"golang.org/x/net/netutil"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/grpc/health"
	"google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/keepalive"
)

// framingBytes is the allowed overhead of a message beyond its keys and values, as in etcd.
const framingBytes = 512 << 10

// streamWorkers is the size of gRPC's worker pool. Each watch stream occupies one worker, and there
// are about as many of them as resource types. If all workers are busy, a request gets a new
// goroutine.
const streamWorkers = 256

// Server serves the API. Its zero value is not usable; see [New].
type Server struct {
	cfg     Config
	streams streams
	ready   chan struct{}
}

// New validates the configuration and returns a server. It starts nothing.
func New(cfg Config) (*Server, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	return &Server{cfg: cfg, streams: streams{stopping: make(chan struct{})}, ready: make(chan struct{})}, nil
}

// Ready is closed once connections are accepted.
func (s *Server) Ready() <-chan struct{} { return s.ready }

// Run serves until ctx ends or the socket fails. It may be called once. When ctx ends, it closes
// the streams, waits up to Config.StopTimeout for running requests, and returns nil.
func (s *Server) Run(ctx context.Context) error {
	listener := s.cfg.Listener
	if listener == nil {
		var err error
		if listener, err = listen(ctx, s.cfg.Socket); err != nil {
			return err
		}
	}
	g := grpc.NewServer(s.options()...)
	s.register(g)
	healthServer := health.NewServer()
	grpc_health_v1.RegisterHealthServer(g, healthServer)
	s.cfg.Log.Info("serving the etcd API", "address", listener.Addr().String())
	close(s.ready)

	group, ctx := errgroup.WithContext(ctx)
	group.Go(func() error {
		// Serve returns nil after a stop, an error if the stop came first.
		if err := g.Serve(netutil.LimitListener(listener, s.cfg.MaxConnections)); err != nil && !errors.Is(err, grpc.ErrServerStopped) {
			return fmt.Errorf("serve etcd API: %w", err)
		}
		return nil
	})
	group.Go(func() error {
		<-ctx.Done()
		healthServer.Shutdown()
		close(s.streams.stopping)
		timer := time.AfterFunc(s.cfg.StopTimeout, g.Stop)
		defer timer.Stop()
		g.GracefulStop()
		return nil
	})
	err := group.Wait()
	s.streams.running.Wait()
	return err
}

func (s *Server) options() []grpc.ServerOption {
	return []grpc.ServerOption{
		grpc.ForceServerCodecV2(newCodec()),
		// Use fixed windows. Otherwise gRPC measures the connection with a ping for every request
		// that is not pipelined, which is useless on a local socket.
		grpc.InitialWindowSize(1 << 20),
		grpc.InitialConnWindowSize(4 << 20),
		// kube-apiserver opens a connection for every resource, most of them idle.
		grpc.ReadBufferSize(16 << 10),
		grpc.MaxRecvMsgSize(s.cfg.MaxRequestBytes + framingBytes),
		grpc.MaxSendMsgSize(math.MaxInt32),
		grpc.MaxConcurrentStreams(s.cfg.MaxStreams),
		// A new goroutine per request would have to grow its stack each time.
		grpc.NumStreamWorkers(streamWorkers),
		grpc.UnknownServiceHandler(unsupportedHandler()),
		grpc.WaitForHandlers(true),
		grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: s.cfg.KeepAliveMinTime}),
		grpc.KeepaliveParams(keepalive.ServerParameters{Time: 2 * time.Hour, Timeout: 20 * time.Second}),
	}
}

func (s *Server) clientURL() string {
	if s.cfg.Socket != "" {
		return "unix://" + s.cfg.Socket
	}
	addr := s.cfg.Listener.Addr()
	if _, ok := addr.(*net.UnixAddr); ok {
		return "unix://" + addr.String()
	}
	return "http://" + addr.String()
}

// streams stops the handlers of long-lived streams when the server stops.
type streams struct {
	stopping chan struct{}
	running  sync.WaitGroup
}

// serve runs handle, which reads a stream until it fails. serve returns when handle returns, fail
// is called, the client disconnects or the server stops. In the last three cases handle is still
// running. Its context and its stream then end, and Server.Run waits for it.
func (s *streams) serve(ctx context.Context, handle func(ctx context.Context, fail func(error)) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	done := make(chan error, 1)
	s.running.Go(func() { done <- handle(ctx, cancel) })
	select {
	case err := <-done:
		return statusError(err)
	case <-s.stopping:
		return rpctypes.ErrGRPCStopped
	case <-ctx.Done():
		return statusError(context.Cause(ctx))
	}
}
