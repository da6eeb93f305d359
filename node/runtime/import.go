package runtime

import (
	"context"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	containerd "github.com/containerd/containerd/v2/client"
	"github.com/containerd/containerd/v2/core/content"
	"github.com/containerd/containerd/v2/core/diff"
	"github.com/containerd/containerd/v2/core/images"
	"github.com/containerd/containerd/v2/pkg/namespaces"
	"github.com/containerd/errdefs"
	"github.com/containerd/platforms"
	"github.com/distribution/reference"
	ocispec "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/mootkube/moot/node/peerimage"
)

// Archive is an image archive of docker's or the OCI's format, plain or
// compressed with gzip or zstd.
type Archive struct {
	// Path is the file. If an OCI archive names its image only by a tag, the file's name becomes
	// the repository.
	Path string
	// Reader is read instead of the file, if it is not nil.
	Reader io.Reader
	// ImageName replaces the name in an archive of one image.
	ImageName string
	// Progress, if not nil, is kept up to date by the import.
	Progress *Progress

	tagged time.Time // for taggedLabel; zero: now
}

// Progress is the state of an import. It is safe to read at any time.
type Progress struct {
	Read, Total atomic.Int64           // bytes of the archive; no total if it is a stream
	Unpacking   atomic.Pointer[string] // the image whose layers are being unpacked
}

// Imported is the result of an import.
type Imported struct {
	// Names are the names of the imported images, or the IDs of those without a name.
	Names []string
	// Skipped are the images that were left out.
	Skipped []Skipped
}

// Skipped is an image that this machine cannot run.
type Skipped struct {
	Name   string
	Reason error
}

func (s Skipped) String() string { return s.Name + ": " + s.Reason.Error() }

// Import imports an archive into the runtime at socket. When it returns, the images are ready to
// run, synced to disk and pinned. It fails if no image could be imported.
func Import(ctx context.Context, socket string, from Archive) (Imported, error) {
	client, err := Connect(ctx, socket)
	if err != nil {
		return Imported{}, err
	}
	defer func() { _ = client.Close() }()
	return importFrom(ctx, client, from)
}

func importFrom(ctx context.Context, client *containerd.Client, from Archive) (Imported, error) {
	if from.Progress == nil {
		from.Progress = &Progress{}
	}
	opts := importOptions{imageName: from.ImageName, progress: from.Progress, tagged: from.tagged}
	in, what := from.Reader, "standard input"
	if in == nil {
		f, err := os.Open(from.Path)
		if err != nil {
			return Imported{}, fmt.Errorf("import image: %w", err)
		}
		defer func() { _ = f.Close() }()
		info, err := f.Stat()
		if err != nil {
			return Imported{}, fmt.Errorf("import image: %w", err)
		}
		from.Progress.Total.Store(info.Size())
		in, what, opts.tagPrefix = f, from.Path, archiveName(from.Path)
	}
	done, err := importArchive(ctx, client, &meter{r: in, read: &from.Progress.Read}, opts)
	if err != nil {
		return Imported{}, fmt.Errorf("import %s: %w", what, err)
	}
	return done, nil
}

// meter counts the bytes read.
type meter struct {
	r    io.Reader
	read *atomic.Int64
}

func (m *meter) Read(p []byte) (int, error) {
	n, err := m.r.Read(p)
	m.read.Add(int64(n))
	return n, err
}

type importOptions struct {
	snapshotter string    // empty: the namespace's default
	tagPrefix   string    // goes in front of a bare tag
	imageName   string    // for an image without a name
	progress    *Progress // may be nil
	tagged      time.Time // for taggedLabel; zero: now
}

// importArchive stores the images in an archive and unpacks them for this machine.
func importArchive(ctx context.Context, client *containerd.Client, r io.Reader, opts importOptions) (Imported, error) {
	var done Imported
	ctx = namespaces.WithNamespace(ctx, Namespace)
	given, err := givenName(opts.imageName)
	if err != nil {
		return done, err
	}
	// Only the lease protects content that no image refers to yet, so a failed or interrupted
	// import leaves nothing behind.
	ctx, release, err := client.WithLease(ctx)
	if err != nil {
		return done, err
	}
	defer func() { _ = release(context.WithoutCancel(ctx)) }()
	index, err := readArchive(ctx, client.ContentStore(), r)
	if err != nil {
		return done, err
	}
	if given != "" && len(index.Manifests) != 1 {
		return done, fmt.Errorf("name %s: the archive has %d images", given, len(index.Manifests))
	}
	for _, image := range index.Manifests {
		if _, ok := image.Annotations[images.AnnotationManifestSubject]; ok {
			continue // a signature or the like
		}
		name := given
		if name == "" {
			name = nameIn(image, opts.tagPrefix)
		}
		name, err := importImage(ctx, client, image, name, opts)
		if ctx.Err() != nil {
			return done, ctx.Err()
		}
		if err != nil {
			done.Skipped = append(done.Skipped, Skipped{name, err})
			continue
		}
		done.Names = append(done.Names, name)
	}
	slices.Sort(done.Names)
	done.Names = slices.Compact(done.Names)
	if len(done.Names) == 0 {
		reasons := make([]string, 0, len(done.Skipped))
		for _, s := range done.Skipped {
			reasons = append(reasons, s.String())
		}
		return done, fmt.Errorf("no image in it can be used: %s", strings.Join(reasons, "; "))
	}
	return done, nil
}

// importImage unpacks and names one image of the archive, and returns its name.
func importImage(ctx context.Context, client *containerd.Client, image ocispec.Descriptor, name string, opts importOptions) (string, error) {
	chosen, err := choose(ctx, client.ContentStore(), image, machine())
	if err != nil {
		if name == "" {
			name = image.Digest.String()
		}
		return name, err
	}
	if name == "" || !trueDigest(name, image, chosen) {
		name = chosen.id.String()
	}
	if opts.progress != nil {
		opts.progress.Unpacking.Store(&name)
	}
	// The image gets its names last: the kubelet starts containers as soon as it
	// finds one.
	unpacked := containerd.NewImageWithPlatform(client, images.Image{Name: name, Target: chosen.manifest}, platforms.All)
	if err := unpacked.Unpack(ctx, opts.snapshotter, containerd.WithUnpackApplyOpts(diff.WithSyncFs(true))); err != nil {
		return name, fmt.Errorf("unpack: %w", err)
	}
	if err := keepContent(ctx, client.ContentStore(), chosen.target); err != nil {
		return name, err
	}
	if named, err := reference.ParseNamed(name); err == nil {
		if err := recordAccess(ctx, client.ContentStore(), chosen.target.Digest, labelFor(peerimage.Imported, named.Name(), "")); err != nil {
			return name, err
		}
	}
	refs := refsOf(name, image, chosen)
	tagged := time.Now()
	if !opts.tagged.IsZero() && opts.tagged.Before(tagged) { // a future time would beat later imports
		tagged = opts.tagged
	}
	if err := nameImage(ctx, client.ImageService(), name, refs, chosen.target, tagged); err != nil {
		return name, err
	}
	return name, awaitImages(ctx, client, chosen.id.String(), refs...)
}

// nameImage points refs to target. It pins name, which protects the image until the name points to
// another one.
func nameImage(ctx context.Context, store images.Store, name string, refs []string, target ocispec.Descriptor, tagged time.Time) error {
	for _, ref := range refs {
		img := images.Image{Name: ref, Target: target}
		if ref == name {
			img.Labels = map[string]string{pinnedLabel: pinnedValue, taggedLabel: formatTagged(tagged)}
		}
		if err := putImage(ctx, store, img); err != nil {
			return err
		}
	}
	return nil
}

// refsOf lists the references of an image: its name, and its repository with the digest of the
// index and with that of this machine's manifest.
func refsOf(name string, image ocispec.Descriptor, chosen choice) []string {
	refs := []string{name}
	if named, err := reference.ParseNamed(name); err == nil {
		repository := reference.TrimNamed(named).Name()
		refs = append(refs, repository+"@"+image.Digest.String(), repository+"@"+chosen.manifest.Digest.String())
	}
	slices.Sort(refs)
	return slices.Compact(refs)
}

// trueDigest reports whether the digest in name, if there is one, is really the image's. Pods rely
// on that.
func trueDigest(name string, image ocispec.Descriptor, chosen choice) bool {
	_, digest, ok := strings.Cut(name, "@")
	return !ok || digest == image.Digest.String() || digest == chosen.manifest.Digest.String()
}

// keepContent labels each blob of an image with its children, which protects them from
// containerd's garbage collection. Other platforms are kept for peers, unless they are
// missing or damaged.
func keepContent(ctx context.Context, store content.Store, target ocispec.Descriptor) error {
	children := func(ctx context.Context, desc ocispec.Descriptor) ([]ocispec.Descriptor, error) {
		found, err := images.Children(ctx, store, desc)
		foreign := desc.Platform != nil && !platforms.Only(machine()).Match(*desc.Platform)
		if errdefs.IsNotFound(err) || err != nil && foreign {
			return nil, images.ErrSkipDesc
		}
		return found, err
	}
	if err := images.Walk(ctx, images.SetChildrenLabels(store, images.HandlerFunc(children)), target); err != nil {
		return fmt.Errorf("keep content: %w", err)
	}
	return nil
}

// putImage creates an image or updates its target. Existing labels are kept.
func putImage(ctx context.Context, store images.Store, img images.Image) error {
	_, err := store.Create(ctx, img)
	if errdefs.IsAlreadyExists(err) {
		fields := []string{"target"}
		for label := range img.Labels {
			fields = append(fields, "labels."+label)
		}
		_, err = store.Update(ctx, img, fields...)
	}
	if err != nil {
		return fmt.Errorf("name image %s: %w", img.Name, err)
	}
	return nil
}

// nameIn returns the name of an image in an archive, or "" if it has no valid one.
func nameIn(image ocispec.Descriptor, tagPrefix string) string {
	if name := fullName(image.Annotations[images.AnnotationImageName], ""); name != "" {
		return name
	}
	return fullName(image.Annotations[ocispec.AnnotationRefName], tagPrefix)
}

// givenName checks a name that the user chose.
func givenName(name string) (string, error) {
	if name == "" {
		return "", nil
	}
	named, err := reference.ParseDockerRef(name)
	if err != nil {
		return "", fmt.Errorf("name %q: %w", name, err)
	}
	if _, ok := named.(reference.Digested); ok {
		return "", fmt.Errorf("name %q: a digest cannot be chosen, use a tag", name)
	}
	return named.String(), nil
}

// fullName normalizes a reference as the kubelet does, or returns "" if it is invalid. A bare tag
// needs tagPrefix.
func fullName(ref, tagPrefix string) string {
	if ref == "" {
		return ""
	}
	if !strings.ContainsAny(ref, ":/") {
		if tagPrefix == "" {
			return ""
		}
		ref = tagPrefix + ":" + ref
	}
	named, err := reference.ParseDockerRef(ref)
	if err != nil {
		return ""
	}
	return named.String()
}
