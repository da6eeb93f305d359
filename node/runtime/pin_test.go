package runtime

import (
	"context"
	"fmt"
	"maps"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/containerd/containerd/v2/core/content"
	"github.com/containerd/containerd/v2/pkg/labels"
	"github.com/containerd/containerd/v2/pkg/namespaces"
	"github.com/containerd/errdefs"
	cri "k8s.io/cri-api/pkg/apis/runtime/v1"
)

// TestEarlierImportsArePinned starts on a data directory from a version that did not pin imports.
// Imported images are pinned once; images from a registry are not.
func TestEarlierImportsArePinned(t *testing.T) {
	n := inside(t)
	if n == nil {
		return
	}
	ctx := namespaces.WithNamespace(t.Context(), Namespace)
	img := appImage(t)
	const imported, preloaded, pulled = "example.com/imported:1", "example.com/preloaded:1", "example.com/pulled:1"
	saveImage(t, filepath.Join(n.cfg.PreloadDir(), "preloaded.tar.gz"), preloaded, labelled(t, img, "preloaded"))
	n.start()
	for _, name := range []string{imported, pulled} {
		file := filepath.Join(n.cfg.DataDir, "image.tar.gz")
		saveImage(t, file, name, labelled(t, img, name))
		_, err := Import(ctx, n.cfg.SocketPath(), Archive{Path: file})
		must(t, err)
	}
	digests := map[string]string{}
	unpin := func(names ...string) {
		client, err := Connect(t.Context(), n.cfg.SocketPath())
		must(t, err)
		defer func() { must(t, client.Close()) }()
		for _, name := range names {
			stored, err := client.ImageService().Get(ctx, name)
			must(t, err)
			stored.Labels = nil
			_, err = client.ImageService().Update(ctx, stored, "labels")
			must(t, err)
			repository, _, _ := strings.Cut(name, ":")
			digests[name] = repository + "@" + stored.Target.Digest.String()
			err = client.ImageService().Delete(ctx, digests[name])
			if !errdefs.IsNotFound(err) {
				must(t, err)
			}
			if name == pulled {
				from := labels.LabelDistributionSource + ".example.com"
				_, err := client.ContentStore().Update(ctx, content.Info{
					Digest: stored.Target.Digest, Labels: map[string]string{from: "pulled"},
				}, "labels."+from)
				must(t, err)
			}
		}
	}
	restart := func() {
		n.end(syscall.SIGTERM)
		n.start()
	}
	unpin(imported, preloaded, pulled)
	client, err := Connect(t.Context(), n.cfg.SocketPath())
	must(t, err)
	must(t, client.NamespaceService().SetLabel(ctx, Namespace, importsPinned, ""))
	must(t, client.Close())
	restart()
	wantPinned(ctx, t, n, map[string]bool{imported: true, preloaded: true, pulled: false})
	eventually(t, "find image by digest", func() error {
		image := &cri.ImageSpec{Image: digests[imported]}
		status, err := n.cri().images.ImageStatus(ctx, &cri.ImageStatusRequest{Image: image})
		if err == nil && status.GetImage() == nil {
			err = fmt.Errorf("%s is not known", image.Image)
		}
		return err
	})

	unpin(imported)
	restart()
	wantPinned(ctx, t, n, map[string]bool{imported: false, preloaded: true, pulled: false})
}

// wantPinned checks which images are reported to the kubelet as pinned.
func wantPinned(ctx context.Context, t *testing.T, n *testNode, want map[string]bool) {
	t.Helper()
	eventually(t, "compare pinned images", func() error {
		resp, err := n.cri().images.ListImages(ctx, &cri.ListImagesRequest{})
		if err != nil {
			return err
		}
		got := map[string]bool{}
		for _, img := range resp.Images {
			for _, name := range img.RepoTags {
				if name != n.cfg.PauseImage() {
					got[name] = img.Pinned
				}
			}
		}
		if !maps.Equal(got, want) {
			return fmt.Errorf("%v, want %v", got, want)
		}
		return nil
	})
}
