package shutdown

import (
	"context"
	"crypto/tls"
	"fmt"
	"net/http"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"
	cri "k8s.io/cri-api/pkg/apis/runtime/v1"
	kubecontainer "k8s.io/kubernetes/pkg/kubelet/container"
	"k8s.io/kubernetes/pkg/kubelet/lifecycle"
	httpprobe "k8s.io/kubernetes/pkg/probe/http"
)

// preStop runs a container's preStop hook with upstream's runner, until ctx ends.
func (s *stopper) preStop(ctx context.Context, pod *corev1.Pod, spec *corev1.Container, id string) {
	deadline, _ := ctx.Deadline()
	left := time.Until(deadline)
	if spec.Lifecycle == nil || spec.Lifecycle.PreStop == nil || left <= 0 {
		return
	}
	client := &http.Client{
		Timeout: left, CheckRedirect: httpprobe.RedirectChecker(false),
		Transport: &http.Transport{DisableKeepAlives: true, TLSClientConfig: &tls.Config{InsecureSkipVerify: true}},
	}
	target := hookTarget{runtime: s.runtime, ip: pod.Status.PodIP}
	runner := lifecycle.NewHandlerRunner(client, target, target, nil)
	if _, err := runner.Run(ctx, kubecontainer.ContainerID{ID: id}, pod, spec, spec.Lifecycle.PreStop); err != nil {
		s.log.Warn("preStop hook failed", "pod", pod.Namespace+"/"+pod.Name, "container", spec.Name, "err", err)
	}
}

// hookTarget gives upstream's runner access to one pod.
type hookTarget struct {
	runtime cri.RuntimeServiceClient
	ip      string
}

func (h hookTarget) RunInContainer(ctx context.Context, id kubecontainer.ContainerID, cmd []string, _ time.Duration) ([]byte, error) {
	r, err := h.runtime.ExecSync(ctx, &cri.ExecSyncRequest{ContainerId: id.ID, Cmd: cmd})
	if err == nil && r.GetExitCode() != 0 {
		err = fmt.Errorf("exit status %d", r.GetExitCode())
	}
	return nil, err // the output may contain secrets
}

func (h hookTarget) GetPod(_ context.Context, uid types.UID) (*kubecontainer.Pod, error) {
	return &kubecontainer.Pod{ID: uid}, nil
}

func (h hookTarget) GetPodStatus(context.Context, *kubecontainer.Pod) (*kubecontainer.PodStatus, error) {
	if h.ip == "" {
		return &kubecontainer.PodStatus{}, nil
	}
	return &kubecontainer.PodStatus{IPs: []string{h.ip}}, nil
}
