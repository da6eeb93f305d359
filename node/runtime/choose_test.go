package runtime

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"

	"github.com/containerd/containerd/v2/core/content"
	"github.com/containerd/containerd/v2/core/images"
	"github.com/containerd/containerd/v2/plugins/content/local"
	"github.com/containerd/platforms"
	"github.com/opencontainers/go-digest"
	"github.com/opencontainers/image-spec/specs-go"
	ocispec "github.com/opencontainers/image-spec/specs-go/v1"
	cri "k8s.io/cri-api/pkg/apis/runtime/v1"
)

// platformImage returns the configuration and manifest of an image for one platform.
func platformImage(t *testing.T, platform, label string, layers ...blob) []blob {
	t.Helper()
	config := ocispec.Image{Config: ocispec.ImageConfig{Labels: map[string]string{"test": label}}}
	if platform != "" {
		config.Platform = platforms.MustParse(platform)
	}
	config.RootFS.Type = "layers"
	manifest := ocispec.Manifest{Versioned: specs.Versioned{SchemaVersion: 2}, MediaType: ocispec.MediaTypeImageManifest}
	for _, layer := range layers {
		config.RootFS.DiffIDs = append(config.RootFS.DiffIDs, layer.desc.Digest)
		manifest.Layers = append(manifest.Layers, layer.desc)
	}
	packed, err := jsonBlob(ocispec.MediaTypeImageConfig, config)
	must(t, err)
	manifest.Config = packed.desc
	top, err := jsonBlob(ocispec.MediaTypeImageManifest, manifest)
	must(t, err)
	return append([]blob{top, packed}, layers...)
}

// imageIndex lists manifests with their platforms, as docker save and buildx do.
func imageIndex(t *testing.T, manifests map[string]blob) blob {
	t.Helper()
	var list ocispec.Index
	list.SchemaVersion, list.MediaType = 2, ocispec.MediaTypeImageIndex
	for platform, manifest := range manifests {
		desc := manifest.desc
		p := platforms.MustParse(platform)
		desc.Platform = &p
		list.Manifests = append(list.Manifests, desc)
	}
	slices.SortFunc(list.Manifests, func(a, b ocispec.Descriptor) int { return strings.Compare(string(a.Digest), string(b.Digest)) })
	index, err := jsonBlob(ocispec.MediaTypeImageIndex, list)
	must(t, err)
	return index
}

func TestChoose(t *testing.T) {
	layer := newBlob(ocispec.MediaTypeImageLayer, []byte("layer"))
	plain, arm := platformImage(t, "linux/amd64", "", layer), platformImage(t, "linux/arm64", "", layer)
	v2, v3, i386 := platformImage(t, "linux/amd64/v2", "2", layer), platformImage(t, "linux/amd64/v3", "3", layer), platformImage(t, "linux/386", "", layer)
	bare := platformImage(t, "", "bare", layer)
	attestation := newBlob(ocispec.MediaTypeImageManifest, []byte("not read"))
	chart, err := jsonBlob(ocispec.MediaTypeImageManifest, ocispec.Manifest{Config: ocispec.Descriptor{
		MediaType: "application/vnd.cncf.helm.config.v1+json", Digest: digest.FromString("chart"),
	}})
	must(t, err)
	all := imageIndex(t, map[string]blob{"linux/amd64": plain[0], "linux/arm64": arm[0], "unknown/unknown": attestation})
	newer := imageIndex(t, map[string]blob{"linux/amd64/v2": v2[0], "linux/amd64/v3": v3[0], "linux/386": i386[0]})
	const none = ""
	for name, c := range map[string]struct {
		image  blob
		stored []blob
		on     string
		target digest.Digest
		runs   digest.Digest
		err    string
	}{
		"one platform":            {plain[0], plain, "linux/amd64/v3", plain[0].desc.Digest, plain[0].desc.Digest, none},
		"no platform":             {bare[0], bare, "linux/amd64/v3", bare[0].desc.Digest, bare[0].desc.Digest, none},
		"other platform":          {arm[0], arm, "linux/amd64/v3", "", "", "it is for linux/arm64, this machine is linux/amd64"},
		"layer missing":           {plain[0], plain[:2], "linux/amd64/v1", "", "", "1 parts of it are missing"},
		"configuration missing":   {plain[0], []blob{plain[0], layer}, "linux/amd64/v1", "", "", "1 parts of it are missing"},
		"no content":              {plain[0], nil, "linux/amd64/v1", "", "", "not in the archive"},
		"index, this one only":    {all, append(plain, all), "linux/amd64/v3", all.desc.Digest, plain[0].desc.Digest, none},
		"index, another one only": {all, append(arm, all), "linux/amd64/v3", "", "", "it is for linux/arm64"},
		"index without content":   {all, []blob{all}, "linux/amd64/v3", "", "", "not in the archive"},
		"newer processor":         {newer, slices.Concat(v2, v3, []blob{newer}), "linux/amd64/v3", v3[0].desc.Digest, v3[0].desc.Digest, none},
		"older processor":         {newer, slices.Concat(v2, v3, []blob{newer}), "linux/amd64/v2", v2[0].desc.Digest, v2[0].desc.Digest, none},
		"too old a processor":     {newer, slices.Concat(v2, v3, []blob{newer}), "linux/amd64/v1", "", "", "it is for linux/amd64/v2, linux/amd64/v3, this machine is linux/amd64"},
		"chart":                   {chart, []blob{chart}, "linux/amd64/v1", "", "", "no container image"},
	} {
		t.Run(name, func(t *testing.T) {
			if platforms.DefaultSpec().Architecture != "amd64" {
				t.Skip("needs amd64: CRI selects images for this machine's platform")
			}
			ctx := t.Context()
			store, err := local.NewStore(t.TempDir())
			must(t, err)
			for _, b := range c.stored {
				must(t, content.WriteBlob(ctx, store, b.desc.Digest.String(), strings.NewReader(string(b.data)), b.desc))
			}
			got, err := choose(ctx, store, c.image.desc, platforms.MustParse(c.on))
			if c.err != none {
				if err == nil || !strings.Contains(err.Error(), c.err) {
					t.Fatalf("%v, want %q", err, c.err)
				}
				return
			}
			must(t, err)
			if got.target.Digest != c.target || got.manifest.Digest != c.runs {
				t.Errorf("target %s, manifest %s, want %s and %s", got.target.Digest, got.manifest.Digest, c.target, c.runs)
			}
			config, err := images.Config(ctx, store, got.target, platforms.Default())
			if err != nil || config.Digest != got.id {
				t.Errorf("CRI finds %s, %v, want %s", config.Digest, err, got.id)
			}
		})
	}
}

// TestImportWhatFits imports archives with several images, only some of which this machine can run.
func TestImportWhatFits(t *testing.T) {
	n := inside(t)
	if n == nil {
		return
	}
	ctx := t.Context()
	layerTar, err := tarOf(tarFile{"file", 0o644, []byte("x")})
	must(t, err)
	layer := newBlob(ocispec.MediaTypeImageLayer, layerTar)
	mine, other := platformImage(t, "linux/amd64", "mine", layer), platformImage(t, "linux/s390x", "other", layer)
	broken := platformImage(t, "linux/amd64", "broken", layer, newBlob(ocispec.MediaTypeImageLayer, []byte("no archive")))
	multi := platformImage(t, "linux/amd64", "multi", layer)
	index := imageIndex(t, map[string]blob{
		"linux/amd64": multi[0], "linux/s390x": newBlob(ocispec.MediaTypeImageManifest, []byte("not pulled")),
		"unknown/unknown": newBlob(ocispec.MediaTypeImageManifest, []byte("attestation")),
	})
	v2 := platformImage(t, "linux/amd64/v2", "v2", layer)
	newer := imageIndex(t, map[string]blob{"linux/amd64/v2": v2[0]})

	n.start()
	archive := layoutArchive(t, []named{
		{"example.com/other:1", other[0]}, {"example.com/mine:1", mine[0]}, {"example.com/broken:1", broken[0]},
		{"example.com/multi:1", index}, {"example.com/newer:1", newer}, {"", v2[0]},
	}, slices.Concat(mine, other, broken, multi, v2, []blob{index, newer})...)
	done, err := Import(ctx, n.cfg.SocketPath(), Archive{Reader: strings.NewReader(string(archive))})
	must(t, err)
	id := v2[1].desc.Digest.String()
	if want := []string{"example.com/mine:1", "example.com/multi:1", "example.com/newer:1", id}; !slices.Equal(done.Names, want) {
		t.Errorf("imported %q, want %q", done.Names, want)
	}
	var skipped []string
	for _, s := range done.Skipped {
		skipped = append(skipped, s.Name)
		t.Log(s)
	}
	if want := []string{"example.com/other:1", "example.com/broken:1"}; !slices.Equal(skipped, want) {
		t.Errorf("skipped %q, want %q", skipped, want)
	}
	// A pod can use any of these references, whether or not a registry is reachable.
	wantUsable(t, n, map[string]blob{
		"example.com/mine:1": mine[1],
		"example.com/mine@" + mine[0].desc.Digest.String():     mine[1],
		"example.com/mine:9@" + mine[0].desc.Digest.String():   mine[1],
		"example.com/multi@" + index.desc.Digest.String():      multi[1],
		"example.com/multi@" + multi[0].desc.Digest.String():   multi[1],
		"example.com/newer@" + newer.desc.Digest.String():      v2[1],
		"example.com/other:1":                                  {},
		"example.com/broken:1":                                 {},
		"example.com/broken@" + broken[0].desc.Digest.String(): {},
		id: v2[1],
	})

	_, err = Import(ctx, n.cfg.SocketPath(), Archive{Reader: strings.NewReader(string(
		layoutArchive(t, []named{{"example.com/other:1", other[0]}}, other...)))})
	if err == nil || !strings.Contains(err.Error(), "linux/s390x") {
		t.Errorf("import for another machine: %v", err)
	}
	nameless := layoutArchive(t, []named{{"", mine[0]}}, mine...)
	done, err = Import(ctx, n.cfg.SocketPath(), Archive{Reader: strings.NewReader(string(nameless)), ImageName: "app:1"})
	if err != nil || !slices.Equal(done.Names, []string{"docker.io/library/app:1"}) {
		t.Errorf("import with an explicit name: %v, %v", done, err)
	}
	lie := "example.com/lie@" + digest.FromString("lie").String()
	done, err = Import(ctx, n.cfg.SocketPath(), Archive{Reader: strings.NewReader(string(
		layoutArchive(t, []named{{lie, mine[0]}}, mine...)))})
	if err != nil || slices.Contains(done.Names, lie) {
		t.Errorf("import under another image's digest: %v, %v", done, err)
	}
	wantUsable(t, n, map[string]blob{lie: {}})
}

type named struct {
	name  string
	image blob
}

// layoutArchive is an OCI archive as docker save writes it.
func layoutArchive(t *testing.T, tops []named, blobs ...blob) []byte {
	t.Helper()
	list := ocispec.Index{Versioned: specs.Versioned{SchemaVersion: 2}}
	for _, top := range tops {
		desc := top.image.desc
		if top.name != "" {
			desc.Annotations = map[string]string{images.AnnotationImageName: top.name}
		}
		list.Manifests = append(list.Manifests, desc)
	}
	index, err := json.Marshal(list)
	must(t, err)
	files := []tarFile{{ocispec.ImageLayoutFile, 0o644, []byte(`{"imageLayoutVersion":"1.0.0"}`)}, {ocispec.ImageIndexFile, 0o644, index}}
	for _, b := range blobs {
		files = append(files, tarFile{"blobs/sha256/" + b.desc.Digest.Encoded(), 0o644, b.data})
	}
	archive, err := tarOf(files...)
	must(t, err)
	return archive
}

// wantUsable looks up references through CRI, as the kubelet does before it pulls, and compares
// each image's configuration. An empty configuration means that no image is expected.
func wantUsable(t *testing.T, n *testNode, want map[string]blob) {
	t.Helper()
	service := n.cri().images
	for ref, config := range want {
		resp, err := service.ImageStatus(t.Context(), &cri.ImageStatusRequest{Image: &cri.ImageSpec{Image: ref}})
		must(t, err)
		if got := resp.GetImage(); got.GetId() != config.desc.Digest.String() || got.GetPinned() != (got != nil) {
			t.Errorf("%s is %v, want %s", ref, got, config.desc.Digest)
		}
	}
}
