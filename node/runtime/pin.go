package runtime

import (
	"context"
	"fmt"
	"strings"

	containerd "github.com/containerd/containerd/v2/client"
	"github.com/containerd/containerd/v2/core/images"
	"github.com/containerd/containerd/v2/pkg/labels"
	"github.com/containerd/errdefs"
)

const (
	// pinnedLabel protects an image from the kubelet's garbage collection. The CRI plugin reports
	// it to the kubelet.
	pinnedLabel = "io.cri-containerd.pinned"
	pinnedValue = "pinned"

	// importsPinned marks a namespace whose imported images have been pinned.
	importsPinned = "moot.local/imports-pinned"
)

// pinImports pins the images that older versions imported, and adds their digest references. They
// may be in no registry, so the kubelet must not delete them when the disk is full. It runs once
// for a data directory, so images that are unpinned later stay unpinned.
func pinImports(ctx context.Context, client *containerd.Client) error {
	known, err := client.NamespaceService().Labels(ctx, Namespace)
	if err != nil {
		return fmt.Errorf("pin imported images: %w", err)
	}
	if known[importsPinned] != "" {
		return nil
	}
	stored, err := client.ImageService().List(ctx)
	if err != nil {
		return fmt.Errorf("pin imported images: %w", err)
	}
	for _, img := range stored {
		imported, err := wasImported(ctx, client, img)
		if err != nil {
			return fmt.Errorf("pin image %s: %w", img.Name, err)
		}
		if !imported {
			continue
		}
		chosen, err := choose(ctx, client.ContentStore(), img.Target, machine())
		if err != nil {
			continue // no pod can use it
		}
		refs := refsOf(img.Name, img.Target, chosen)
		if err := nameImage(ctx, client.ImageService(), img.Name, refs, img.Target, img.UpdatedAt); err != nil {
			return fmt.Errorf("pin image: %w", err)
		}
	}
	if err := client.NamespaceService().SetLabel(ctx, Namespace, importsPinned, "true"); err != nil {
		return fmt.Errorf("pin imported images: %w", err)
	}
	return nil
}

// wasImported reports whether an image came from an archive. containerd labels all pulled content
// with its registry.
func wasImported(ctx context.Context, client *containerd.Client, img images.Image) (bool, error) {
	if !isTagged(img.Name) {
		return false, nil // a further reference beside the name
	}
	info, err := client.ContentStore().Info(ctx, img.Target.Digest)
	if errdefs.IsNotFound(err) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	for label := range info.Labels {
		if strings.HasPrefix(label, labels.LabelDistributionSource+".") {
			return false, nil
		}
	}
	return true, nil
}
