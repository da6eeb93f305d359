package kubelet

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"os"
	"path/filepath"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/emptypb"
	cri "k8s.io/cri-api/pkg/apis/runtime/v1"
	"k8s.io/kubernetes/pkg/kubelet/cadvisor"
	kubetypes "k8s.io/kubernetes/pkg/kubelet/types"
)

// Admit blocks until a pod's sandbox or container may be created, or returns why it may not.
type Admit func(ctx context.Context, namespace, name, uid string) error

// criProxy sits between the kubelet and the container runtime, and calls [Admit]. Upstream's
// kubelet has no hook that covers container restarts.
type criProxy struct {
	admits  []Admit
	frozen  func() []string
	runtime *grpc.ClientConn
}

// criSocket is where the kubelet finds CRI's runtime service.
func (c *Config) criSocket() string {
	switch {
	case c.Admit == nil:
		return c.RuntimeSocket
	case strings.HasSuffix(c.RuntimeSocket, cadvisor.CrioSocketSuffix): // the kubelet detects CRI-O by this path
		return filepath.Join(c.ProxyDir, cadvisor.CrioSocketSuffix)
	}
	return filepath.Join(c.ProxyDir, "cri.sock")
}

// startCRIProxy serves until stop is called. It asks first before c.Admit.
func startCRIProxy(c *Config, first ...Admit) (stop func(), err error) {
	socket := c.criSocket()
	if err := errors.Join(os.MkdirAll(filepath.Dir(socket), 0o700), os.RemoveAll(socket)); err != nil {
		return nil, fmt.Errorf("prepare the kubelet's runtime socket: %w", err)
	}
	reconnect := backoff.DefaultConfig
	reconnect.BaseDelay, reconnect.MaxDelay = 100*time.Millisecond, 3*time.Second
	runtime, err := grpc.NewClient("unix://"+c.RuntimeSocket, grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithConnectParams(grpc.ConnectParams{Backoff: reconnect, MinConnectTimeout: 5 * time.Second}),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(math.MaxInt32))) // both ends have limits
	if err != nil {
		return nil, fmt.Errorf("connect to the container runtime: %w", err)
	}
	listener, err := net.Listen("unix", socket)
	if err != nil {
		return nil, errors.Join(fmt.Errorf("listen for the kubelet: %w", err), runtime.Close())
	}
	p := criProxy{admits: append(first, c.Admit), frozen: c.Frozen, runtime: runtime}
	server := grpc.NewServer(grpc.UnknownServiceHandler(p.forward), grpc.MaxRecvMsgSize(math.MaxInt32))
	go func() { _ = server.Serve(listener) }() // the kubelet reports a runtime that is gone
	return func() {
		server.Stop()
		_ = runtime.Close()
	}, nil
}

// forward forwards one call. Every CRI call has exactly one request. Messages that the proxy does
// not inspect pass through as the unknown fields of an empty message.
func (p criProxy) forward(_ any, caller grpc.ServerStream) error {
	method, _ := grpc.MethodFromServerStream(caller)
	var request proto.Message = &emptypb.Empty{}
	sandbox := func() *cri.PodSandboxConfig { return nil }
	switch method {
	case cri.RuntimeService_RunPodSandbox_FullMethodName:
		r := &cri.RunPodSandboxRequest{}
		request, sandbox = r, r.GetConfig
	case cri.RuntimeService_CreateContainer_FullMethodName:
		r := &cri.CreateContainerRequest{}
		request, sandbox = r, r.GetSandboxConfig
	case cri.RuntimeService_ExecSync_FullMethodName:
		request = &cri.ExecSyncRequest{}
	case cri.RuntimeService_StopContainer_FullMethodName:
		request = &cri.StopContainerRequest{}
	case cri.RuntimeService_StopPodSandbox_FullMethodName:
		request = &cri.StopPodSandboxRequest{}
	}
	if err := caller.RecvMsg(request); err != nil {
		return err
	}
	ctx := caller.Context()
	if err := p.spareFrozen(ctx, request); err != nil {
		return err
	}
	if sandbox().GetAnnotations()[kubetypes.ConfigSourceAnnotationKey] == kubetypes.ApiserverSource {
		pod := sandbox().GetMetadata()
		for _, admit := range p.admits {
			if err := admit(ctx, pod.GetNamespace(), pod.GetName(), pod.GetUid()); err != nil {
				return status.Error(codes.FailedPrecondition, err.Error())
			}
		}
	}
	headers, _ := metadata.FromIncomingContext(ctx)
	call, err := p.runtime.NewStream(metadata.NewOutgoingContext(ctx, headers), &grpc.StreamDesc{ServerStreams: true}, method)
	if err == nil {
		err = call.SendMsg(request)
	}
	for err == nil {
		var response emptypb.Empty
		if err = call.RecvMsg(&response); err == nil {
			err = caller.SendMsg(&response)
		}
	}
	if errors.Is(err, io.EOF) {
		return nil
	}
	return err
}
