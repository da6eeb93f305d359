package runtime

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/containerd/containerd/v2/core/content"
	"github.com/containerd/containerd/v2/core/images"
	"github.com/containerd/errdefs"
	ocispec "github.com/opencontainers/image-spec/specs-go/v1"
	"golang.org/x/sync/semaphore"

	"github.com/mootkube/moot/node/peerimage"
)

const (
	// parallelBlobs is how many blobs of an image are fetched at once.
	parallelBlobs = 3
	// maxFailedPeers is how many peers may fail before a fetch gives up.
	maxFailedPeers = 3

	// The rates below which a peer has failed, in bytes a second for each blob.
	minRateWithRegistry    = 200 << 10
	minRateWithoutRegistry = 1 << 10
)

// peerFetch copies one image from peers into the content store.
type peerFetch struct {
	peers   *peerimage.Exchange
	store   content.Store
	sources []string // members that have the image
	minRate int

	bytes  atomic.Int64 // received and verified
	mu     sync.Mutex
	failed []string // sources that are not asked again
}

// run fetches the blobs of this machine's platform that are not in the store. It skips
// layers that no source has: containerd does not download a layer that it has already
// unpacked for another image. ctx must have a lease.
func (f *peerFetch) run(ctx context.Context, target ocispec.Descriptor) error {
	fetch := images.HandlerFunc(func(ctx context.Context, desc ocispec.Descriptor) ([]ocispec.Descriptor, error) {
		err := f.blob(ctx, desc)
		if errors.Is(err, peerimage.ErrNoBlob) && images.IsLayerType(desc.MediaType) {
			err = nil
		}
		return nil, err
	})
	children := images.SetChildrenLabels(f.store, platformChildren(f.store, machine()))
	return images.Dispatch(ctx, images.Handlers(fetch, children), semaphore.NewWeighted(parallelBlobs), target)
}

// blob tries one source after the other.
func (f *peerFetch) blob(ctx context.Context, desc ocispec.Descriptor) error {
	if err := desc.Digest.Validate(); err != nil {
		return err
	}
	// Not the reference that containerd uses, or it would resume after a peer's bad bytes.
	opts := []content.WriterOpt{content.WithRef("peer-" + desc.Digest.String()), content.WithDescriptor(desc)}
	last := peerimage.ErrNoBlob
	for next := 0; ; next++ {
		w, err := content.OpenWriter(ctx, f.store, opts...)
		if errdefs.IsAlreadyExists(err) {
			return nil // and now leased
		}
		if err != nil {
			return err
		}
		if next == len(f.sources) {
			return errors.Join(fmt.Errorf("fetch %s: %w", desc.Digest, last), w.Close())
		}
		err = f.copyFrom(ctx, f.sources[next], w, desc)
		_ = w.Close()
		if err == nil || ctx.Err() != nil {
			return err
		}
		if !errors.Is(err, peerimage.ErrNoBlob) && (errors.Is(last, peerimage.ErrNoBlob) || !errors.Is(err, errPeerSkipped)) {
			last = err
		}
	}
}

var errPeerSkipped = errors.New("peers failed for another blob")

// copyFrom writes a blob from one member. The store verifies its size and digest.
func (f *peerFetch) copyFrom(ctx context.Context, member string, w content.Writer, desc ocispec.Descriptor) error {
	if f.skips(member) {
		return errPeerSkipped
	}
	if err := w.Truncate(0); err != nil {
		return err
	}
	r, err := f.peers.Open(ctx, member, desc.Digest, f.minRate)
	if errors.Is(err, peerimage.ErrNoBlob) {
		return err
	}
	if err == nil {
		err = content.Copy(ctx, w, r, desc.Size, desc.Digest)
		_ = r.Close()
	}
	if err != nil {
		f.markFailed(member)
		return fmt.Errorf("from %s: %w", member, err)
	}
	f.bytes.Add(desc.Size)
	return nil
}

func (f *peerFetch) skips(member string) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return len(f.failed) >= maxFailedPeers || slices.Contains(f.failed, member)
}

func (f *peerFetch) markFailed(member string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if !slices.Contains(f.failed, member) {
		f.failed = append(f.failed, member)
	}
}
