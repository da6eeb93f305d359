package runtime

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"github.com/containerd/errdefs"
	"github.com/distribution/reference"
	cri "k8s.io/cri-api/pkg/apis/runtime/v1"
)

// Remove deletes a name of an image, and the image with its last name. An ID stands for all names.
// It fails while a pod uses the image, unless force is set. It returns the deleted names.
func Remove(ctx context.Context, socket, name string, force bool) ([]string, error) {
	client, err := Connect(ctx, socket)
	if err != nil {
		return nil, err
	}
	defer func() { _ = client.Close() }()
	conn, err := criConn(client)
	if err != nil {
		return nil, err
	}
	service := cri.NewImageServiceClient(conn)
	resp, err := service.ImageStatus(ctx, &cri.ImageStatusRequest{Image: &cri.ImageSpec{Image: name}})
	if err != nil {
		return nil, fmt.Errorf("remove image %s: %w", name, err)
	}
	img := resp.GetImage()
	if img == nil {
		return nil, fmt.Errorf("remove image %s: it is not on this node; moot image ls lists what is", name)
	}
	refs := refsToRemove(img, name)
	if slices.ContainsFunc(refs, func(ref string) bool { return strings.HasPrefix(ref, pauseRepository+":") }) {
		return nil, fmt.Errorf("remove image %s: every pod on this node needs it", name)
	}
	if !force {
		users, err := podsUsing(ctx, cri.NewRuntimeServiceClient(conn), img.GetId())
		if err != nil {
			return nil, fmt.Errorf("remove image %s: %w", name, err)
		}
		if len(users) > 0 {
			return nil, fmt.Errorf("remove image %s: used by %s; delete the pods first, or use --force", name, strings.Join(users, ", "))
		}
	}
	if slices.Contains(refs, img.GetId()) {
		// It returns when the disk space is free.
		_, err = service.RemoveImage(ctx, &cri.RemoveImageRequest{Image: &cri.ImageSpec{Image: img.GetId()}})
		if err != nil {
			return nil, fmt.Errorf("remove image %s: %w", name, err)
		}
	} else {
		for _, ref := range refs {
			if err := client.ImageService().Delete(ctx, ref); err != nil && !errdefs.IsNotFound(err) {
				return nil, fmt.Errorf("remove image %s: %w", ref, err)
			}
		}
		gone := func(img *cri.Image) bool { return img == nil }
		if err := awaitCRI(ctx, service, gone, refs...); err != nil {
			return nil, fmt.Errorf("remove image %s: %w", name, err)
		}
	}
	removed := slices.DeleteFunc(refs, func(ref string) bool { return !isTagged(ref) })
	if len(removed) == 0 {
		removed = []string{name}
	}
	return removed, nil
}

// refsToRemove lists the references to delete for a name. If the repository has other tags, that is
// only the tag. For the last tag or a digest, it is all references of the repository. If no tag
// would be left, or for an ID, it is all references.
func refsToRemove(img *cri.Image, name string) []string {
	refs := slices.Concat(img.GetRepoTags(), img.GetRepoDigests())
	all := append(slices.Clone(refs), img.GetId())
	named, err := reference.ParseDockerRef(name)
	if err != nil || !slices.Contains(refs, named.String()) {
		return all // by ID
	}
	elsewhere := func(ref string) bool {
		return !strings.HasPrefix(ref, named.Name()+":") && !strings.HasPrefix(ref, named.Name()+"@")
	}
	siblings, strangers := 0, 0 // other tags, of this repository and of others
	for _, tag := range img.GetRepoTags() {
		switch {
		case elsewhere(tag):
			strangers++
		case tag != named.String():
			siblings++
		}
	}
	_, byDigest := named.(reference.Digested)
	switch {
	case siblings > 0 && !byDigest:
		return []string{named.String()}
	case strangers > 0:
		return slices.DeleteFunc(refs, elsewhere)
	}
	return all
}

// podsUsing lists the running pods that have a container of an image, by
// namespace and name.
func podsUsing(ctx context.Context, runtime cri.RuntimeServiceClient, id string) ([]string, error) {
	containers, err := runtime.ListContainers(ctx, &cri.ListContainersRequest{})
	if err != nil {
		return nil, fmt.Errorf("list containers: %w", err)
	}
	used := map[string]bool{}
	for _, c := range containers.GetContainers() {
		if c.GetImageId() == id {
			used[c.GetPodSandboxId()] = true
		}
	}
	pods, err := runtime.ListPodSandbox(ctx, &cri.ListPodSandboxRequest{Filter: &cri.PodSandboxFilter{
		State: &cri.PodSandboxStateValue{State: cri.PodSandboxState_SANDBOX_READY},
	}})
	if err != nil {
		return nil, fmt.Errorf("list pods: %w", err)
	}
	var out []string
	for _, pod := range pods.GetItems() {
		if used[pod.GetId()] {
			out = append(out, "pod "+pod.GetMetadata().GetNamespace()+"/"+pod.GetMetadata().GetName())
		}
	}
	slices.Sort(out)
	return out, nil
}

// PreloadedFrom returns the archive in the data directory from which the daemon imports the image
// again at its next start, or "" if there is none.
func PreloadedFrom(dataDir, name string) string {
	cfg := Config{DataDir: dataDir}
	known, err := readPreloaded(cfg.preloadRecord())
	if err != nil {
		return ""
	}
	for path := range archivesIn(cfg.PreloadDir()) {
		if slices.Contains(known[path].Names, name) {
			return filepath.Clean(path)
		}
	}
	return ""
}
