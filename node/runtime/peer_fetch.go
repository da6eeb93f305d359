package runtime

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/containerd/containerd/v2/core/content"
	"github.com/containerd/containerd/v2/core/images"
	"github.com/containerd/errdefs"
	"github.com/opencontainers/go-digest"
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

	// maxBusyWait is how long a blob waits while its sources are busy.
	maxBusyWait = 5 * time.Minute
	// The pause before busy sources are asked again doubles between these limits.
	minBusyPause = 100 * time.Millisecond
	maxBusyPause = 2 * time.Second
	// findInterval is how often a fetch that waits asks all members for the image.
	findInterval = 5 * time.Second
)

// peerFetch copies one image from peers into the content store.
type peerFetch struct {
	peers   *peerimage.Exchange
	store   content.Store
	name    string // repository@digest
	minRate int

	bytes    atomic.Int64 // received and verified
	mu       sync.Mutex
	sources  []string  // members that have the image
	nextFind time.Time // when to look for more sources
	failed   []string  // sources that are not asked again
	failure  error     // of the first one
}

// run fetches the blobs of this machine's platform that are not in the store. It skips
// layers that no source has: containerd does not download a layer that it has already
// unpacked for another image. ctx must have a lease.
func (f *peerFetch) run(ctx context.Context, target ocispec.Descriptor) error {
	f.nextFind = time.Now().Add(findInterval)
	fetch := images.HandlerFunc(func(ctx context.Context, desc ocispec.Descriptor) ([]ocispec.Descriptor, error) {
		err := f.blob(ctx, target.Digest, desc)
		if errors.Is(err, peerimage.ErrNoBlob) && images.IsLayerType(desc.MediaType) {
			err = nil
		}
		return nil, err
	})
	children := images.SetChildrenLabels(f.store, platformChildren(f.store, machine()))
	return images.Dispatch(ctx, images.Handlers(fetch, children), semaphore.NewWeighted(parallelBlobs), target)
}

// blob copies a blob of the image target. It tries one source after the other.
func (f *peerFetch) blob(ctx context.Context, target digest.Digest, desc ocispec.Descriptor) error {
	if err := desc.Digest.Validate(); err != nil {
		return err
	}
	// Not the reference that containerd uses, or it would resume after a peer's bad bytes.
	opts := []content.WriterOpt{content.WithRef("peer-" + desc.Digest.String()), content.WithDescriptor(desc)}
	for {
		w, err := content.OpenWriter(ctx, f.store, opts...)
		if errdefs.IsAlreadyExists(err) {
			return nil // and now leased
		}
		if err != nil {
			return err
		}
		if err := w.Truncate(0); err != nil {
			return errors.Join(err, w.Close())
		}
		r, member, err := f.await(ctx, target, desc.Digest)
		if err != nil {
			return errors.Join(fmt.Errorf("fetch %s: %w", desc.Digest, err), w.Close())
		}
		err = content.Copy(ctx, w, r, desc.Size, desc.Digest) // the store verifies size and digest
		_, _ = r.Close(), w.Close()
		if err == nil {
			f.bytes.Add(desc.Size)
			return nil
		}
		if ctx.Err() != nil {
			return err
		}
		f.markFailed(member, err)
	}
}

// await calls open until a source is not busy. Meanwhile it looks for more sources: in a
// rollout, each node that has finished is one.
func (f *peerFetch) await(ctx context.Context, target, blob digest.Digest) (r io.ReadCloser, member string, err error) {
	deadline := time.Now().Add(maxBusyWait)
	for pause := minBusyPause; ; pause = min(2*pause, maxBusyPause) {
		r, member, err = f.open(ctx, blob)
		if !errors.Is(err, peerimage.ErrBusy) || !time.Now().Before(deadline) {
			return r, member, err
		}
		select {
		case <-time.After(pause/2 + rand.N(pause/2)):
		case <-ctx.Done():
			return nil, "", ctx.Err()
		}
		f.findSources(ctx, target)
	}
}

// open starts the download from the first source that sends the blob. The error is
// ErrBusy if any source is busy, and ErrNoBlob only if all have said that they lack the blob.
func (f *peerFetch) open(ctx context.Context, blob digest.Digest) (io.ReadCloser, string, error) {
	f.mu.Lock()
	sources := f.sources
	f.mu.Unlock()
	busy := false
	for _, member := range sources {
		if f.skips(member) {
			continue
		}
		r, err := f.peers.Open(ctx, member, blob, f.minRate)
		switch {
		case err == nil:
			return r, member, nil
		case ctx.Err() != nil:
			return nil, "", ctx.Err()
		case errors.Is(err, peerimage.ErrBusy):
			busy = true
		case !errors.Is(err, peerimage.ErrNoBlob):
			f.markFailed(member, err)
		}
	}
	if busy {
		return nil, "", peerimage.ErrBusy
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	return nil, "", cmp.Or(f.failure, peerimage.ErrNoBlob)
}

// findSources adds the members that have got the image, at most once in findInterval.
func (f *peerFetch) findSources(ctx context.Context, target digest.Digest) {
	f.mu.Lock()
	due := !time.Now().Before(f.nextFind)
	if due {
		f.nextFind = time.Now().Add(findInterval)
	}
	f.mu.Unlock()
	if !due {
		return
	}
	found := f.peers.Sources(f.peers.Find(ctx, peerimage.Query{Name: f.name, Platform: machine()}), target)
	f.mu.Lock()
	defer f.mu.Unlock()
	found = slices.DeleteFunc(found, func(member string) bool { return slices.Contains(f.sources, member) })
	f.sources = slices.Concat(found, f.sources)
}

func (f *peerFetch) skips(member string) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return len(f.failed) >= maxFailedPeers || slices.Contains(f.failed, member)
}

func (f *peerFetch) markFailed(member string, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if !slices.Contains(f.failed, member) {
		f.failed = append(f.failed, member)
	}
	if f.failure == nil {
		f.failure = fmt.Errorf("from %s: %w", member, err)
	}
}
