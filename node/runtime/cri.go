package runtime

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	containerd "github.com/containerd/containerd/v2/client"
	"google.golang.org/grpc"
	cri "k8s.io/cri-api/pkg/apis/runtime/v1"
)

// criConn returns the client's gRPC connection, which also serves CRI.
func criConn(client *containerd.Client) (grpc.ClientConnInterface, error) {
	conn, ok := client.Conn().(grpc.ClientConnInterface)
	if !ok {
		return nil, fmt.Errorf("connect to CRI: connection is a %T", client.Conn())
	}
	return conn, nil
}

// awaitImages waits until CRI knows images that were added through containerd's own API. Until then
// the kubelet would try to pull them. If id is not empty, they must have that ID.
func awaitImages(ctx context.Context, client *containerd.Client, id string, refs ...string) error {
	conn, err := criConn(client)
	if err != nil {
		return err
	}
	version, err := client.Version(ctx)
	if err != nil {
		return fmt.Errorf("ask containerd for its version: %w", err)
	}
	pins := !strings.HasPrefix(strings.TrimPrefix(version.Version, "v"), "1.6.") // later ones do
	return awaitCRI(ctx, cri.NewImageServiceClient(conn), func(img *cri.Image) bool {
		return (img.GetPinned() || !pins && img != nil) && (id == "" || id == img.GetId())
	}, refs...)
}

// imageStatusClient is the part of CRI's image service that awaitCRI needs.
type imageStatusClient interface {
	ImageStatus(context.Context, *cri.ImageStatusRequest, ...grpc.CallOption) (*cri.ImageStatusResponse, error)
}

// awaitCRI waits until ok accepts the image of each reference. ok gets nil for a missing image. CRI
// learns of changes asynchronously, from containerd's events.
func awaitCRI(ctx context.Context, service imageStatusClient, ok func(*cri.Image) bool, refs ...string) error {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	poll := time.NewTicker(10 * time.Millisecond)
	defer poll.Stop()
	for _, ref := range refs {
		for {
			resp, err := service.ImageStatus(ctx, &cri.ImageStatusRequest{Image: &cri.ImageSpec{Image: ref}})
			if err == nil && ok(resp.GetImage()) {
				break
			}
			select {
			case <-poll.C:
			case <-ctx.Done():
				return errors.Join(fmt.Errorf("wait for image %s: %w", ref, ctx.Err()), err)
			}
		}
	}
	return nil
}
