package runtime

import (
	"bytes"
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/containerd/containerd/v2/plugins/content/local"
	"github.com/opencontainers/go-digest"
	ocispec "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/mootkube/moot/node/peerimage"
)

// blobStore offers an image that is a single blob.
type blobStore struct {
	desc ocispec.Descriptor
	data []byte
}

func (s blobStore) Lookup(context.Context, peerimage.Query) (*peerimage.Offer, error) {
	return &peerimage.Offer{Target: s.desc}, nil
}

func (s blobStore) Open(context.Context, digest.Digest) (io.ReadCloser, error) {
	return io.NopCloser(bytes.NewReader(s.data)), nil
}

func TestFetchWaitsForBusySource(t *testing.T) {
	data := []byte("layer")
	image := blobStore{ocispec.Descriptor{MediaType: ocispec.MediaTypeImageLayer, Digest: digest.FromBytes(data), Size: int64(len(data))}, data}
	for _, change := range []string{"uploads end", "second source", "none"} {
		t.Run(change, func(t *testing.T) {
			store, err := local.NewStore(t.TempDir())
			must(t, err)
			synctest.Test(t, func(t *testing.T) {
				members := map[string]*peerimage.Exchange{}
				for _, name := range []string{"client", "first", "second"} {
					members[name] = peerimage.New(peerimage.Config{
						Name: name, Log: slog.New(slog.DiscardHandler),
						Peers: func() []string { return []string{"first", "second"} },
						Dial: func(_ context.Context, to string) (net.Conn, error) {
							client, server := net.Pipe()
							go members[to].Serve(t.Context(), noWriteDeadline{server})
							return client, nil
						},
					})
				}
				members["first"].SetStore(image)
				uploads, endUploads := context.WithCancel(t.Context())
				defer endUploads()
				for range 100 {
					_, _ = members["client"].Open(uploads, "first", image.desc.Digest, 1) // never read
				}

				f := peerFetch{peers: members["client"], store: store, sources: []string{"first"}, minRate: minRateWithRegistry}
				done := make(chan error, 1)
				go func() { done <- f.run(t.Context(), image.desc) }()
				<-time.After(time.Minute)
				if len(done) > 0 {
					t.Fatalf("did not wait: %v", <-done)
				}
				var want error
				switch change {
				case "uploads end":
					endUploads()
				case "second source":
					members["second"].SetStore(image)
				default:
					want = peerimage.ErrBusy
				}
				if err := <-done; !errors.Is(err, want) || len(f.failed) > 0 {
					t.Errorf("got %v, want %v; failed sources %v", err, want, f.failed)
				}
				if _, err := store.Info(t.Context(), image.desc.Digest); want == nil && err != nil {
					t.Error(err)
				}
			})
		})
	}
}

// noWriteDeadline keeps an upload open although the client reads nothing.
type noWriteDeadline struct{ net.Conn }

func (noWriteDeadline) SetWriteDeadline(time.Time) error { return nil }
