package runtime

import (
	"bytes"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	cri "k8s.io/cri-api/pkg/apis/runtime/v1"
)

func TestRefsToRemove(t *testing.T) {
	const id, digest = "sha256:1", "sha256:5891b5b522d5df086d0ff0b110fbd9d21bb4fc7163af34d08286a2e846f6be03"
	const app, other = "docker.io/library/app", "example.com/other"
	image := func(tags ...string) *cri.Image {
		return &cri.Image{Id: id, RepoTags: tags, RepoDigests: []string{app + "@" + digest, other + "@" + digest}}
	}
	three, one := image(app+":1", app+":2", other+":1"), image(app+":1")
	allOf := func(img *cri.Image) []string { return slices.Concat(img.RepoTags, img.RepoDigests, []string{id}) }
	for _, c := range []struct {
		img  *cri.Image
		name string
		want []string
	}{
		{three, "app:1", []string{app + ":1"}},
		{three, other + ":1", []string{other + ":1", other + "@" + digest}},
		{three, "app@" + digest, []string{app + ":1", app + ":2", app + "@" + digest}},
		{three, id, allOf(three)},
		{one, "app:1", allOf(one)},
		{one, "app@" + digest, allOf(one)},
		{image(), "app@" + digest, allOf(image())},
	} {
		if got := refsToRemove(c.img, c.name); !slices.Equal(got, c.want) {
			t.Errorf("%s of %q: %q, want %q", c.name, c.img.RepoTags, got, c.want)
		}
	}
}

// TestRemoveImage removes pinned images, except those that pods need.
func TestRemoveImage(t *testing.T) {
	n := inside(t)
	if n == nil {
		return
	}
	ctx := t.Context()
	n.start()
	socket := n.cfg.SocketPath()
	img, file := appImage(t), filepath.Join(n.cfg.DataDir, "app.tar.gz")
	saveImage(t, file, "app:1", img)
	for _, archive := range []Archive{{Path: file}, {Reader: bytes.NewReader(ociArchive(t, img, "")), ImageName: "app:2"}} {
		_, err := Import(ctx, socket, archive)
		must(t, err)
	}
	pod := n.runPod(ctx, "web")
	pod.run(ctx, "app:1", "server")
	for name, want := range map[string]string{
		"app:1": "used by pod default/web", n.cfg.PauseImage(): "every pod", "app:3": "not on this node",
	} {
		if _, err := Remove(ctx, socket, name, false); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("remove %s: %v, want %q", name, err, want)
		}
	}
	pod.remove(ctx)
	for _, name := range []string{"app:1", "app:2"} {
		full := "docker.io/library/" + name
		removed, err := Remove(ctx, socket, name, false)
		if err != nil || !slices.Equal(removed, []string{full}) {
			t.Errorf("remove %s: %q, %v", name, removed, err)
		}
	}
	wantImages(t, n, n.cfg.PauseImage())
	blobs, err := os.ReadDir(filepath.Join(n.cfg.rootDir(), "io.containerd.content.v1.content/blobs/sha256"))
	must(t, err)
	if len(blobs) != 3 { // the blobs of the pause image
		t.Errorf("%d blobs remain on disk", len(blobs))
	}
}
