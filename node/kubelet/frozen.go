package kubelet

import (
	"context"
	"slices"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	cri "k8s.io/cri-api/pkg/apis/runtime/v1"
	kubelettypes "k8s.io/kubelet/pkg/types"
)

// spareFrozen refuses the calls that would harm a frozen pod. An exec probe would time out and
// count as failed, whereas the kubelet ignores a probe that returns an error. A stop would end in
// SIGKILL, whereas the kubelet's next attempt after the thaw is graceful.
func (p criProxy) spareFrozen(ctx context.Context, request proto.Message) error {
	if p.frozen == nil {
		return nil
	}
	var podUID func() string // empty after an error, which the call itself then reports
	runtime := cri.NewRuntimeServiceClient(p.runtime)
	switch r := request.(type) {
	case interface{ GetContainerId() string }:
		podUID = func() string {
			found, _ := runtime.ContainerStatus(ctx, &cri.ContainerStatusRequest{ContainerId: r.GetContainerId()})
			return found.GetStatus().GetLabels()[kubelettypes.KubernetesPodUIDLabel]
		}
	case *cri.StopPodSandboxRequest:
		podUID = func() string {
			found, _ := runtime.PodSandboxStatus(ctx, &cri.PodSandboxStatusRequest{PodSandboxId: r.GetPodSandboxId()})
			return found.GetStatus().GetMetadata().GetUid()
		}
	default:
		return nil
	}
	if frozen := p.frozen(); len(frozen) > 0 && slices.Contains(frozen, podUID()) {
		return status.Error(codes.FailedPrecondition, "the pod is frozen until its node is on the primary side again")
	}
	return nil
}
