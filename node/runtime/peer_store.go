package runtime

import (
	"context"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	containerd "github.com/containerd/containerd/v2/client"
	"github.com/containerd/containerd/v2/core/content"
	"github.com/containerd/containerd/v2/core/images"
	"github.com/containerd/containerd/v2/pkg/namespaces"
	"github.com/containerd/errdefs"
	"github.com/containerd/platforms"
	"github.com/distribution/reference"
	"github.com/opencontainers/go-digest"
	ocispec "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/mootkube/moot/node/peerimage"
)

// Who may use an image is recorded in labels of its index or manifest. They are deleted
// with the image and, unlike the labels of a name, survive the next pull.
const (
	// importedLabel is followed by the digest of a repository's name.
	importedLabel = "moot.local/imported."
	// publicLabel is followed by the digest of the name of a repository that served the
	// image without credentials.
	publicLabel = "moot.local/public."
	// accessLabel is followed by the fingerprint of credentials that the registry
	// accepted. The value is the time of the first use.
	accessLabel = "moot.local/access."
	// maxAccessLabels is how many credentials are recorded for an image. The oldest are dropped.
	maxAccessLabels = 32

	// taggedLabel on a name is when an import or the registry last gave it its target. A copy
	// from a peer keeps this time, so that it does not look newer than the original.
	taggedLabel = "moot.local/tagged"
)

// peerStore serves this node's images to the other members.
type peerStore struct{ client *containerd.Client }

// Lookup implements [peerimage.Store].
func (s peerStore) Lookup(ctx context.Context, q peerimage.Query) (*peerimage.Offer, error) {
	offer, err := s.lookup(namespaces.WithNamespace(ctx, Namespace), q)
	if errdefs.IsNotFound(err) {
		return nil, nil
	}
	return offer, err
}

func (s peerStore) lookup(ctx context.Context, q peerimage.Query) (*peerimage.Offer, error) {
	named, err := reference.ParseNamed(q.Name)
	if err != nil {
		return nil, err
	}
	img, err := s.client.ImageService().Get(ctx, q.Name)
	if err != nil {
		return nil, err
	}
	store := s.client.ContentStore()
	manifest, err := manifestFor(ctx, store, img.Target, q.Platform)
	if err != nil {
		return nil, err
	}
	target := img.Target
	if digested, ok := named.(reference.Digested); ok && digested.Digest() != target.Digest {
		// An import also names an index after the digest of this platform's manifest.
		if target = manifest; digested.Digest() != target.Digest {
			return nil, errdefs.ErrNotFound
		}
	}
	info, err := store.Info(ctx, img.Target.Digest)
	if err != nil {
		return nil, err
	}
	tagged, err := time.Parse(time.RFC3339Nano, img.Labels[taggedLabel])
	if err != nil {
		tagged = img.UpdatedAt
	}
	return &peerimage.Offer{
		Target: ocispec.Descriptor{MediaType: target.MediaType, Digest: target.Digest, Size: target.Size},
		Tagged: tagged, Access: accessOf(info.Labels, named.Name(), q.Credentials),
	}, nil
}

// Open implements [peerimage.Store].
func (s peerStore) Open(ctx context.Context, blob digest.Digest) (io.ReadCloser, error) {
	r, err := s.client.ContentStore().ReaderAt(namespaces.WithNamespace(ctx, Namespace), ocispec.Descriptor{Digest: blob})
	if errdefs.IsNotFound(err) {
		return nil, peerimage.ErrNoBlob
	}
	if err != nil {
		return nil, err
	}
	return struct {
		io.Reader
		io.Closer
	}{content.NewReader(r), r}, nil
}

// platformChildren lists the children of a blob. Of an index it lists only the entry that
// CRI uses on the machine.
func platformChildren(store content.Store, machine ocispec.Platform) images.HandlerFunc {
	if machine.Architecture == "amd64" {
		machine.Variant = "" // as in containerd's default platform
	}
	matcher := platforms.Only(machine)
	return images.LimitManifests(images.FilterPlatforms(images.ChildrenHandler(store), matcher), matcher, 1)
}

// manifestFor returns the manifest of an image that a machine runs. The error is "not found"
// if there is none, or if the store lacks the manifest or its configuration.
func manifestFor(ctx context.Context, store content.Store, image ocispec.Descriptor, machine ocispec.Platform) (ocispec.Descriptor, error) {
	for images.IsIndexType(image.MediaType) {
		children, err := platformChildren(store, machine)(ctx, image)
		if err != nil {
			return image, err
		}
		if len(children) == 0 {
			return image, errdefs.ErrNotFound
		}
		image = children[0]
	}
	config, err := images.Config(ctx, store, image, platforms.All)
	if err != nil {
		return image, err
	}
	platform, err := images.ConfigPlatform(ctx, store, config)
	if err == nil && image.Platform == nil && platform.Architecture != "" && !platforms.Only(machine).Match(platform) {
		err = fmt.Errorf("image is for %s: %w", platforms.Format(platform), errdefs.ErrNotFound)
	}
	return image, err
}

// accessOf returns the access that the labels of an image's target give to credentials.
func accessOf(recorded map[string]string, repository, fingerprint string) peerimage.Access {
	for _, access := range []peerimage.Access{peerimage.Imported, peerimage.Public, peerimage.Authorized} {
		if recorded[labelFor(access, repository, fingerprint)] != "" {
			return access
		}
	}
	return ""
}

// labelFor returns the label that records access. Access without credentials is public.
func labelFor(access peerimage.Access, repository, fingerprint string) string {
	switch {
	case access == peerimage.Imported:
		return importedLabel + digest.FromString(repository).Encoded()
	case access == peerimage.Public || fingerprint == peerimage.Fingerprint(repository, "", ""):
		return publicLabel + digest.FromString(repository).Encoded()
	}
	return accessLabel + fingerprint
}

// recordAccess adds a label from labelFor to an image's target.
func recordAccess(ctx context.Context, store content.Store, target digest.Digest, label string) error {
	info, err := store.Info(ctx, target)
	if err != nil {
		return fmt.Errorf("record access to image: %w", err)
	}
	if info.Labels[label] != "" {
		return nil
	}
	fields := []string{"labels." + label}
	if strings.HasPrefix(label, accessLabel) {
		for _, old := range surplusAccessLabels(info.Labels) {
			fields = append(fields, "labels."+old) // without a value, which deletes it
		}
	}
	info.Labels = map[string]string{label: time.Now().UTC().Format(time.RFC3339)}
	if _, err := store.Update(ctx, info, fields...); err != nil {
		return fmt.Errorf("record access to image: %w", err)
	}
	return nil
}

// surplusAccessLabels returns the oldest access labels, so that one more fits without them.
func surplusAccessLabels(recorded map[string]string) []string {
	keys := slices.DeleteFunc(slices.Collect(maps.Keys(recorded)), func(key string) bool { return !strings.HasPrefix(key, accessLabel) })
	slices.SortFunc(keys, func(a, b string) int { return strings.Compare(recorded[a], recorded[b]) })
	return keys[:max(0, len(keys)+1-maxAccessLabels)]
}

// formatTagged returns a value for taggedLabel.
func formatTagged(t time.Time) string { return t.UTC().Format(time.RFC3339Nano) }
