package runtime

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	containerd "github.com/containerd/containerd/v2/client"
	"github.com/containerd/containerd/v2/pkg/namespaces"
	"github.com/containerd/errdefs"
	"github.com/containerd/platforms"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	cri "k8s.io/cri-api/pkg/apis/runtime/v1"
)

// Image is one name in the image store.
type Image struct {
	Name    string    `json:"name"`
	Digest  string    `json:"digest"`
	Size    int64     `json:"size"` // bytes, as stored compressed
	Pinned  bool      `json:"pinned"`
	Created time.Time `json:"created"` // when it came to this node
}

// Connect returns a client of the containerd at socket. The caller closes it.
func Connect(ctx context.Context, socket string) (*containerd.Client, error) {
	other := LinkedRuntime(socket)
	if _, err := os.Stat(socket); err != nil && other != "" {
		return nil, fmt.Errorf("connect to container runtime: there is no socket %s; is the runtime running?", other)
	} else if err != nil {
		return nil, fmt.Errorf("connect to container runtime: %w; is moot running? start it with: sudo systemctl start moot, or in the foreground: sudo moot up", err)
	}
	client, err := containerd.New(socket, containerd.WithDefaultNamespace(Namespace), containerd.WithTimeout(10*time.Second))
	if err != nil {
		return nil, fmt.Errorf("connect to container runtime: %w", err)
	}
	if _, err := client.Version(ctx); status.Code(err) == codes.Unimplemented {
		_ = client.Close()
		return nil, fmt.Errorf("the container runtime at %s is not containerd: use its own tools for images, such as podman or docker", cmp.Or(other, socket))
	}
	return client, nil
}

// List returns the images of the runtime at socket, sorted by name. An image without a tag is
// listed by its digest or ID.
func List(ctx context.Context, socket string) ([]Image, error) {
	client, err := Connect(ctx, socket)
	if err != nil {
		return nil, err
	}
	defer func() { _ = client.Close() }()
	ctx = namespaces.WithNamespace(ctx, Namespace)
	usable, err := usableImages(ctx, client)
	if err != nil {
		return nil, err
	}
	stored, err := client.ImageService().List(ctx)
	if err != nil {
		return nil, fmt.Errorf("list images: %w", err)
	}
	out := make([]Image, 0, len(stored))
	for _, img := range stored {
		pinned, ok := usable[img.Name]
		if !ok && !isTagged(img.Name) {
			continue
		}
		size, err := img.Size(ctx, client.ContentStore(), platforms.Default())
		if err != nil && !errdefs.IsNotFound(err) {
			return nil, fmt.Errorf("size of image %s: %w", img.Name, err)
		}
		out = append(out, Image{
			Name: img.Name, Digest: img.Target.Digest.String(), Size: size, Pinned: pinned, Created: img.CreatedAt,
		})
	}
	slices.SortFunc(out, func(a, b Image) int { return strings.Compare(a.Name, b.Name) })
	return out, nil
}

func isTagged(name string) bool {
	return !strings.HasPrefix(name, "sha256:") && !strings.Contains(name, "@sha256:")
}

// usableImages maps the images that pods can use to whether they are pinned. The keys are tags, or
// a digest or the ID for an image without tags.
func usableImages(ctx context.Context, client *containerd.Client) (map[string]bool, error) {
	conn, err := criConn(client)
	if err != nil {
		return nil, err
	}
	resp, err := cri.NewImageServiceClient(conn).ListImages(ctx, &cri.ListImagesRequest{})
	if err != nil {
		return nil, fmt.Errorf("list images: %w", err)
	}
	out := map[string]bool{}
	for _, img := range resp.GetImages() {
		refs := img.GetRepoTags()
		if len(refs) == 0 {
			refs = append(img.GetRepoDigests(), img.GetId())[:1]
		}
		for _, ref := range refs {
			out[ref] = img.GetPinned()
		}
	}
	return out, nil
}
