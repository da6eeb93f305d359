package runtime

import (
	"context"
	"fmt"
	"log/slog"
	"reflect"
	"slices"
	"strings"
	"time"

	containerd "github.com/containerd/containerd/v2/client"
	"github.com/containerd/containerd/v2/core/diff"
	"github.com/containerd/containerd/v2/core/images"
	"github.com/containerd/containerd/v2/pkg/namespaces"
	"github.com/containerd/containerd/v2/plugins"
	"github.com/containerd/platforms"
	"github.com/containerd/plugin"
	pluginregistry "github.com/containerd/plugin/registry"
	"github.com/distribution/reference"
	"github.com/opencontainers/go-digest"
	ocispec "github.com/opencontainers/image-spec/specs-go/v1"
	"google.golang.org/grpc"
	cri "k8s.io/cri-api/pkg/apis/runtime/v1"

	"github.com/mootkube/moot/node/peerimage"
)

// peerPuller is CRI's image service with a PullImage that uses the peers.
// docs/images.md describes the rules.
type peerPuller struct {
	cri.ImageServiceServer // containerd's

	client      *containerd.Client
	peers       *peerimage.Exchange
	registries  *registries
	snapshotter string
	log         *slog.Logger
}

// registerPeerPuller adds a containerd plugin that puts a peerPuller in front of CRI's
// image service, and returns the plugin's URI.
func (r *Runtime) registerPeerPuller() string {
	registration := &plugin.Registration{
		Type: "local.moot.v1", ID: "peer-images", Requires: []plugin.Type{plugins.GRPCPlugin},
		InitFn: func(ic *plugin.InitContext) (any, error) {
			server, err := ic.GetByID(plugins.GRPCPlugin, "cri")
			if err != nil {
				return nil, err
			}
			// containerd has no hook for pulls, and the type of its CRI server is not exported.
			var field reflect.Value
			if v := reflect.Indirect(reflect.ValueOf(server)); v.Kind() == reflect.Struct {
				field = v.FieldByName("ImageServiceServer")
			}
			if !field.CanSet() || field.Type() != reflect.TypeFor[cri.ImageServiceServer]() {
				return nil, fmt.Errorf("find the image service in containerd's %T", server)
			}
			client, err := containerd.New("", containerd.WithDefaultNamespace(Namespace), containerd.WithInMemoryServices(ic))
			if err != nil {
				return nil, err
			}
			p := &peerPuller{
				ImageServiceServer: field.Interface().(cri.ImageServiceServer),
				client:             client, peers: r.cfg.Peers, registries: &registries{dirs: r.cfg.RegistryDirs}, snapshotter: r.snapshotter, log: r.cfg.Log,
			}
			field.Set(reflect.ValueOf(p))
			r.cfg.Peers.SetStore(peerStore{client})
			return p, nil
		},
	}
	pluginregistry.Register(registration)
	return registration.URI()
}

// pull is one request for an image.
type pull struct {
	*peerPuller
	request     *cri.PullImageRequest
	name        string // normalized, with a tag or a digest
	repository  string
	fingerprint string // of the credentials
}

// PullImage asks the registry for the digest and for its consent, and takes the content
// from peers if it can. If the registry does not resolve the name, the peers may.
func (p *peerPuller) PullImage(ctx context.Context, req *cri.PullImageRequest) (*cri.PullImageResponse, error) {
	named, nameErr := reference.ParseDockerRef(req.GetImage().GetImage())
	creds, credsErr := parseCredentials(req.GetAuth())
	if nameErr != nil || credsErr != nil {
		return p.ImageServiceServer.PullImage(ctx, req) // reports the error
	}
	ctx = namespaces.WithNamespace(ctx, Namespace)
	u := pull{
		peerPuller: p, request: req, name: named.String(), repository: named.Name(),
		fingerprint: peerimage.Fingerprint(named.Name(), creds.user, creds.secret),
	}
	wait := p.registries.wait(reference.Domain(named))
	id, err := u.run(ctx, p.registries.resolve(ctx, named, creds), wait)
	if err != nil {
		return nil, err
	}
	return &cri.PullImageResponse{ImageRef: id}, nil
}

// run returns the ID of the image. It uses the cluster's copy if the registry takes longer than wait.
func (p pull) run(ctx context.Context, registry *resolution, wait time.Duration) (string, error) {
	select {
	case <-registry.done:
	case <-time.After(wait):
	case <-ctx.Done():
		return "", ctx.Err()
	}
	resolved := func() bool { return registry.finished() && registry.err == nil }
	if !resolved() {
		offers := p.peers.Find(ctx, peerimage.Query{Name: p.name, Platform: machine(), Credentials: p.fingerprint})
		if offer, ok := peerimage.Choose(offers, registry.allowed()); ok && !resolved() {
			id, err := p.withoutRegistry(ctx, offer, p.peers.Sources(offers, offer.Target.Digest))
			if err == nil {
				return id, nil
			}
			if registryErr := registry.result(ctx); registryErr != nil {
				return "", fmt.Errorf("copy image %q from peers: %w; the registry failed too: %w", p.name, err, registryErr)
			}
		}
	}
	if err := registry.result(ctx); err != nil {
		// containerd's wording, which users search for.
		return "", fmt.Errorf("failed to pull and unpack image %q: failed to resolve reference %q: %w", p.name, p.name, err)
	}
	id, err := p.withRegistry(ctx, registry.target)
	if err != nil {
		return "", err
	}
	if err := recordAccess(ctx, p.client.ContentStore(), registry.target.Digest, labelFor(peerimage.Authorized, p.repository, p.fingerprint)); err != nil {
		p.log.Warn("this image will need its registry for the next pull", "image", p.name, "err", err)
	}
	return id, nil
}

// withRegistry gets an image that the registry has resolved to target for these credentials.
// containerd does the pull, and downloads the blobs that the peers did not provide.
func (p pull) withRegistry(ctx context.Context, target ocispec.Descriptor) (string, error) {
	if id := p.present(ctx, target.Digest); id != "" { // saves asking the registry again
		return id, putImage(ctx, p.client.ImageService(), images.Image{
			Name: p.name, Target: target, Labels: map[string]string{taggedLabel: formatTagged(time.Now())},
		})
	}
	offers, done := p.peers.Locate(ctx, peerimage.Query{Name: p.nameWith(target.Digest), Platform: machine()})
	defer done()
	if sources := p.peers.Sources(offers, target.Digest); len(sources) > 0 {
		leased, release, err := p.client.WithLease(ctx)
		if err != nil {
			return "", err
		}
		defer func() { _ = release(context.WithoutCancel(ctx)) }()
		if err := p.fetch(leased, target, sources, minRateWithRegistry); err != nil && ctx.Err() == nil {
			p.log.Warn("peers did not provide an image, using the registry", "image", p.name, "err", err)
		}
	}
	resp, err := p.ImageServiceServer.PullImage(ctx, p.request)
	return resp.GetImageRef(), err
}

// withoutRegistry copies, unpacks and names the image of an offer.
func (p pull) withoutRegistry(ctx context.Context, offer peerimage.Offer, sources []string) (string, error) {
	target, store := offer.Target, p.client.ContentStore()
	if strings.Contains(p.name, "@") && p.name != p.nameWith(target.Digest) {
		return "", fmt.Errorf("%s offers %s instead", offer.Member, target.Digest)
	}
	if offer.Access != peerimage.Imported {
		p.log.Warn("registry unavailable, using the cluster's copy of an image", "image", p.name, "digest", target.Digest)
	}
	if id := p.present(ctx, target.Digest); id != "" {
		return id, nil
	}
	ctx, release, err := p.client.WithLease(ctx)
	if err != nil {
		return "", err
	}
	defer func() { _ = release(context.WithoutCancel(ctx)) }()
	if err := p.fetch(ctx, target, sources, minRateWithoutRegistry); err != nil {
		return "", err
	}
	if err := recordAccess(ctx, store, target.Digest, labelFor(offer.Access, p.repository, p.fingerprint)); err != nil {
		return "", err
	}
	manifest, err := manifestFor(ctx, store, target, machine())
	if err != nil {
		return "", err
	}
	image := containerd.NewImageWithPlatform(p.client, images.Image{Name: p.name, Target: manifest}, platforms.All)
	if err := image.Unpack(ctx, p.snapshotter, containerd.WithUnpackApplyOpts(diff.WithSyncFs(true))); err != nil {
		return "", fmt.Errorf("unpack: %w", err)
	}
	config, err := image.Config(ctx)
	if err != nil {
		return "", err
	}
	id := config.Digest.String()
	refs := slices.Compact([]string{id, p.nameWith(target.Digest), p.name})
	for _, ref := range refs {
		img := images.Image{Name: ref, Target: target, Labels: map[string]string{taggedLabel: formatTagged(offer.Tagged)}}
		if err := putImage(ctx, p.client.ImageService(), img); err != nil {
			return "", err
		}
	}
	return id, awaitCRI(ctx, statusClient{p.ImageServiceServer}, func(img *cri.Image) bool { return img.GetId() == id }, refs...)
}

func (p pull) fetch(ctx context.Context, target ocispec.Descriptor, sources []string, minRate int) error {
	start := time.Now()
	f := peerFetch{peers: p.peers, store: p.client.ContentStore(), name: p.nameWith(target.Digest), sources: sources, minRate: minRate}
	if err := f.run(ctx, target); err != nil {
		return err
	}
	p.log.Info("fetched image from peers", "image", p.name, "peers", f.sources, "bytes", f.bytes.Load(), "took", time.Since(start).Round(time.Millisecond))
	return nil
}

// present returns the image's ID if its name already points to target and it is unpacked.
func (p pull) present(ctx context.Context, target digest.Digest) string {
	if ok, err := usable(ctx, p.client, p.name, target, p.snapshotter); err != nil || !ok {
		return ""
	}
	status, err := p.ImageStatus(ctx, &cri.ImageStatusRequest{Image: &cri.ImageSpec{Image: p.name}})
	if err != nil || !slices.Contains(status.GetImage().GetRepoDigests(), p.nameWith(target)) {
		return ""
	}
	return status.GetImage().GetId()
}

func (p pull) nameWith(target digest.Digest) string { return p.repository + "@" + target.String() }

// statusClient calls an image service in this process.
type statusClient struct{ server cri.ImageServiceServer }

func (c statusClient) ImageStatus(ctx context.Context, req *cri.ImageStatusRequest, _ ...grpc.CallOption) (*cri.ImageStatusResponse, error) {
	return c.server.ImageStatus(ctx, req)
}
