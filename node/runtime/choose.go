package runtime

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/containerd/containerd/v2/core/content"
	"github.com/containerd/containerd/v2/core/images"
	"github.com/containerd/errdefs"
	"github.com/containerd/platforms"
	"github.com/opencontainers/go-digest"
	ocispec "github.com/opencontainers/image-spec/specs-go/v1"
)

// choice is the variant of an image that this machine runs.
type choice struct {
	target   ocispec.Descriptor // what the image's name points to: all platforms, or just this one
	manifest ocispec.Descriptor
	id       digest.Digest // of the image's configuration, by which CRI knows it
}

// variant is an image for one platform.
type variant struct {
	desc     ocispec.Descriptor
	platform ocispec.Platform
	id       digest.Digest
	missing  int // parts that are not in the store
}

// choose picks the variant of an image for a platform. The store may have only some variants of a
// multi-platform image.
func choose(ctx context.Context, store content.Store, image ocispec.Descriptor, on ocispec.Platform) (choice, error) {
	all, err := variantsOf(ctx, store, image)
	if err != nil {
		return choice{}, err
	}
	matcher := platforms.Only(on)
	var others []string
	var fit []variant
	damaged := 0
	for _, v := range all {
		// Some tools leave the platform out.
		switch {
		case v.platform.Architecture != "" && !matcher.Match(v.platform):
			others = append(others, platforms.FormatAll(v.platform))
		case v.missing > 0:
			damaged += v.missing
		default:
			fit = append(fit, v)
		}
	}
	switch {
	case len(fit) > 0:
	case damaged > 0:
		return choice{}, fmt.Errorf("%d parts of it are missing: the archive is damaged or cut off", damaged)
	case len(others) > 0:
		slices.Sort(others)
		here := on.OS + "/" + on.Architecture
		if slices.ContainsFunc(others, func(other string) bool { return strings.HasPrefix(other, here) }) {
			here = platforms.Format(on)
		}
		return choice{}, fmt.Errorf("it is for %s, this machine is %s", strings.Join(slices.Compact(others), ", "), here)
	default:
		return choice{}, errors.New("it is no container image, or its content is not in the archive")
	}
	// CRI picks from an index by itself. If it would not find a variant that fits, the name must
	// point directly to the manifest.
	if config, err := images.Config(ctx, store, image, platforms.Default()); err == nil {
		for _, v := range fit {
			if v.id == config.Digest {
				return choice{target: image, manifest: v.desc, id: v.id}, nil
			}
		}
	}
	best := slices.MinFunc(fit, func(a, b variant) int {
		switch {
		case matcher.Less(a.platform, b.platform):
			return -1
		case matcher.Less(b.platform, a.platform):
			return 1
		}
		return 0
	})
	return choice{target: best.desc, manifest: best.desc, id: best.id}, nil
}

// variantsOf lists the platforms of an image whose manifests are in the store. It skips
// attestations and other artifacts.
func variantsOf(ctx context.Context, store content.Store, image ocispec.Descriptor) ([]variant, error) {
	var out []variant
	err := images.Walk(ctx, images.HandlerFunc(func(ctx context.Context, desc ocispec.Descriptor) ([]ocispec.Descriptor, error) {
		if images.IsIndexType(desc.MediaType) {
			children, err := images.Children(ctx, store, desc)
			if errdefs.IsNotFound(err) {
				return nil, nil
			}
			return children, err
		}
		if !images.IsManifestType(desc.MediaType) || desc.Platform != nil && desc.Platform.OS == "unknown" {
			return nil, nil
		}
		v, err := readVariant(ctx, store, desc)
		if err == nil && v != nil {
			out = append(out, *v)
		}
		return nil, err
	}), image)
	return out, err
}

// readVariant reads a manifest. It returns nil if the manifest is missing or not that of an image.
func readVariant(ctx context.Context, store content.Store, desc ocispec.Descriptor) (*variant, error) {
	data, err := content.ReadBlob(ctx, store, desc)
	if errdefs.IsNotFound(err) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	var manifest ocispec.Manifest
	if err := json.Unmarshal(data, &manifest); err != nil {
		return nil, fmt.Errorf("read manifest %s: %w", desc.Digest, err)
	}
	if !images.IsConfigType(manifest.Config.MediaType) {
		return nil, nil
	}
	v := &variant{desc: desc, id: manifest.Config.Digest}
	for _, part := range append(manifest.Layers, manifest.Config) {
		_, err := store.Info(ctx, part.Digest)
		if errdefs.IsNotFound(err) {
			v.missing++
		} else if err != nil {
			return nil, err
		}
	}
	if desc.Platform != nil {
		v.platform = *desc.Platform
		return v, nil
	}
	v.platform, err = images.ConfigPlatform(ctx, store, manifest.Config)
	if errdefs.IsNotFound(err) {
		err = nil
	}
	return v, err
}
