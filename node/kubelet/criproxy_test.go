package kubelet

import (
	"context"
	"errors"
	"io"
	"net"
	"path/filepath"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
	cri "k8s.io/cri-api/pkg/apis/runtime/v1"
	kubetypes "k8s.io/kubernetes/pkg/kubelet/types"
)

type echoRuntime struct {
	cri.UnimplementedRuntimeServiceServer
}

func (echoRuntime) RunPodSandbox(_ context.Context, r *cri.RunPodSandboxRequest) (*cri.RunPodSandboxResponse, error) {
	return &cri.RunPodSandboxResponse{PodSandboxId: r.GetConfig().GetMetadata().GetName()}, nil
}

func (echoRuntime) Version(_ context.Context, r *cri.VersionRequest) (*cri.VersionResponse, error) {
	return &cri.VersionResponse{Version: r.GetVersion()}, nil
}

func (echoRuntime) GetContainerEvents(_ *cri.GetEventsRequest, s grpc.ServerStreamingServer[cri.ContainerEventResponse]) error {
	return errors.Join(s.Send(&cri.ContainerEventResponse{ContainerId: "a"}), s.Send(&cri.ContainerEventResponse{ContainerId: "b"}))
}

// A container's or sandbox's ID is the UID of its pod.
func (echoRuntime) ContainerStatus(_ context.Context, r *cri.ContainerStatusRequest) (*cri.ContainerStatusResponse, error) {
	return &cri.ContainerStatusResponse{Status: &cri.ContainerStatus{Labels: map[string]string{"io.kubernetes.pod.uid": r.GetContainerId()}}}, nil
}

func (echoRuntime) PodSandboxStatus(_ context.Context, r *cri.PodSandboxStatusRequest) (*cri.PodSandboxStatusResponse, error) {
	return &cri.PodSandboxStatusResponse{Status: &cri.PodSandboxStatus{Metadata: &cri.PodSandboxMetadata{Uid: r.GetPodSandboxId()}}}, nil
}

// proxied returns a client of a runtime behind a proxy that refuses the pod "refused".
func proxied(t *testing.T) cri.RuntimeServiceClient {
	dir := t.TempDir()
	cfg := Config{RuntimeSocket: filepath.Join(dir, "runtime"), ProxyDir: dir, Admit: func(_ context.Context, _, name, _ string) error {
		if name == "refused" {
			return errors.New("it waits")
		}
		return nil
	}}
	cfg.Frozen = func() []string { return []string{"frozen"} }
	listener, err := net.Listen("unix", cfg.RuntimeSocket)
	if err != nil {
		t.Fatal(err)
	}
	server := grpc.NewServer()
	cri.RegisterRuntimeServiceServer(server, echoRuntime{})
	go func() { _ = server.Serve(listener) }()
	t.Cleanup(server.Stop)
	stop, err := startCRIProxy(&cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(stop)
	conn, err := grpc.NewClient("unix://"+cfg.criSocket(), grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	return cri.NewRuntimeServiceClient(conn)
}

func TestCRIProxyAsksFirst(t *testing.T) {
	client := proxied(t)
	sandbox := func(name, source string) *cri.PodSandboxConfig {
		return &cri.PodSandboxConfig{Metadata: &cri.PodSandboxMetadata{Name: name}, Annotations: map[string]string{kubetypes.ConfigSourceAnnotationKey: source}}
	}
	for name, source := range map[string]string{"web": kubetypes.ApiserverSource, "refused": kubetypes.FileSource} {
		if r, err := client.RunPodSandbox(t.Context(), &cri.RunPodSandboxRequest{Config: sandbox(name, source)}); r.GetPodSandboxId() != name {
			t.Errorf("%s from %s: %v, %v", name, source, r, err)
		}
	}
	refused := sandbox("refused", kubetypes.ApiserverSource)
	_, sandboxErr := client.RunPodSandbox(t.Context(), &cri.RunPodSandboxRequest{Config: refused})
	_, containerErr := client.CreateContainer(t.Context(), &cri.CreateContainerRequest{SandboxConfig: refused})
	for _, err := range []error{sandboxErr, containerErr} {
		if err == nil || !strings.Contains(err.Error(), "it waits") {
			t.Errorf("a refused pod: %v", err)
		}
	}
}

func TestCRIProxySparesFrozenPods(t *testing.T) {
	client := proxied(t)
	for id, want := range map[string]codes.Code{"frozen": codes.FailedPrecondition, "other": codes.Unimplemented} {
		_, probe := client.ExecSync(t.Context(), &cri.ExecSyncRequest{ContainerId: id})
		_, stop := client.StopContainer(t.Context(), &cri.StopContainerRequest{ContainerId: id})
		_, stopSandbox := client.StopPodSandbox(t.Context(), &cri.StopPodSandboxRequest{PodSandboxId: id})
		for _, err := range []error{probe, stop, stopSandbox} {
			if status.Code(err) != want {
				t.Errorf("%s: got %v, want %s", id, err, want)
			}
		}
	}
}

func TestCRIProxyForwardsOtherCalls(t *testing.T) {
	client := proxied(t)
	if r, err := client.Version(t.Context(), &cri.VersionRequest{Version: "v1"}); r.GetVersion() != "v1" {
		t.Errorf("a call: %v, %v", r, err)
	}
	if _, err := client.Status(t.Context(), &cri.StatusRequest{}); status.Code(err) != codes.Unimplemented {
		t.Errorf("an error: %v", err)
	}
	events, err := client.GetContainerEvents(t.Context(), &cri.GetEventsRequest{})
	got := ""
	for err == nil {
		var event *cri.ContainerEventResponse
		event, err = events.Recv()
		got += event.GetContainerId()
	}
	if got != "ab" || !errors.Is(err, io.EOF) {
		t.Errorf("a stream: %q, %v", got, err)
	}
}
