package runtime

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"log"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/containerd/containerd/v2/pkg/labels"
	"github.com/containerd/platforms"
	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/registry"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/random"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	ocispec "github.com/opencontainers/image-spec/specs-go/v1"
	"golang.org/x/sync/errgroup"
	cri "k8s.io/cri-api/pkg/apis/runtime/v1"

	"github.com/mootkube/moot/node/peerimage"
)

// peerSockets has a socket for each daemon of a test with peers.
const peerSockets = "/run/peers"

// testExchange connects a daemon to the other daemons of its test. It returns nil if
// the test has no peers.
func testExchange(cfg Config) (*peerimage.Exchange, error) {
	if _, err := os.Stat(peerSockets); err != nil {
		return nil, nil
	}
	self := filepath.Base(cfg.StateDir)
	exchange := peerimage.New(peerimage.Config{
		Name: self, Log: slog.New(slog.DiscardHandler),
		Peers: func() (names []string) {
			entries, _ := os.ReadDir(peerSockets)
			for _, e := range entries {
				if e.Name() != self {
					names = append(names, e.Name())
				}
			}
			return names
		},
		Dial: func(ctx context.Context, member string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "unix", filepath.Join(peerSockets, member))
		},
	})
	listener, err := net.Listen("unix", filepath.Join(peerSockets, self))
	if err != nil {
		return nil, err
	}
	go func() {
		for conn, err := listener.Accept(); err == nil; conn, err = listener.Accept() {
			go exchange.Serve(context.Background(), conn)
		}
	}()
	return exchange, nil
}

// startPeers starts n and a second node, which is its peer.
func startPeers(t *testing.T, n *testNode) *testNode {
	t.Helper()
	must(t, os.Mkdir(peerSockets, 0o700))
	peer := &testNode{t: t, cgroup: n.cgroup, cfg: n.cfg}
	peer.cfg.DataDir, peer.cfg.StateDir = n.cfg.DataDir+"2", n.cfg.StateDir+"2"
	n.start()
	peer.start()
	t.Cleanup(func() { peer.end(syscall.SIGKILL) })
	return peer
}

// testRegistry requires a password, except for repositories named public.
type testRegistry struct {
	*httptest.Server
	t         *testing.T
	host      string
	password  atomic.Value  // string
	status    atomic.Int32  // if not zero, the status of every response
	hangUp    chan struct{} // closed to release hanging requests
	downloads sync.Map      // path of a blob to *atomic.Int32
}

func newTestRegistry(t *testing.T) *testRegistry {
	t.Helper()
	r := &testRegistry{t: t, hangUp: make(chan struct{})}
	r.password.Store("right")
	images := registry.New(registry.Logger(log.New(io.Discard, "", 0)))
	r.Server = httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		_, password, _ := req.BasicAuth()
		switch {
		case r.status.Load() == statusHang:
			select {
			case <-req.Context().Done():
			case <-r.hangUp:
				w.WriteHeader(http.StatusServiceUnavailable)
			}
		case r.status.Load() != 0:
			w.WriteHeader(int(r.status.Load()))
		case password != r.password.Load() && !strings.Contains(req.URL.Path, "/public/"):
			w.Header().Set("WWW-Authenticate", `Basic realm="test"`)
			w.WriteHeader(http.StatusUnauthorized)
		default:
			if req.Method == http.MethodGet && strings.Contains(req.URL.Path, "/blobs/") {
				r.counter(filepath.Base(req.URL.Path)).Add(1)
			}
			images.ServeHTTP(w, req)
		}
	}))
	t.Cleanup(r.Close)
	r.host = strings.TrimPrefix(r.URL, "https://")
	return r
}

// statusHang makes a testRegistry hang instead of responding.
const statusHang = -1

func (r *testRegistry) counter(blob string) *atomic.Int32 {
	counter, _ := r.downloads.LoadOrStore(blob, new(atomic.Int32))
	return counter.(*atomic.Int32)
}

// push uploads a new image with two layers, in an index with another platform.
func (r *testRegistry) push(tag string) (ref string, img v1.Image) {
	r.t.Helper()
	var index v1.ImageIndex = empty.Index
	for _, architecture := range []string{"s390x", platforms.DefaultSpec().Architecture} {
		var err error
		img, err = random.Image(1<<10, 2)
		must(r.t, err)
		index = mutate.AppendManifests(index, mutate.IndexAddendum{Add: img, Descriptor: v1.Descriptor{Platform: &v1.Platform{OS: "linux", Architecture: architecture}}})
	}
	parsed, err := name.NewTag(r.host + "/" + tag)
	must(r.t, err)
	must(r.t, remote.WriteIndex(parsed, index, remote.WithTransport(r.Client().Transport), remote.WithAuth(&authn.Basic{Username: "user", Password: "right"})))
	return parsed.String(), img
}

func (r *testRegistry) wantDownloads(img v1.Image, want ...int32) {
	r.t.Helper()
	for i, layer := range layersOf(r.t, img) {
		if got := r.counter(layer.String()).Load(); got != want[i] {
			r.t.Errorf("layer %d was downloaded %d times, want %d", i, got, want[i])
		}
	}
}

func layersOf(t *testing.T, img v1.Image) (digests []v1.Hash) {
	t.Helper()
	manifest, err := img.Manifest()
	must(t, err)
	for _, layer := range manifest.Layers {
		digests = append(digests, layer.Digest)
	}
	return digests
}

// pull returns an error unless the pull yields want.
func (n *testNode) pull(ref, password string, want v1.Image) error {
	req := &cri.PullImageRequest{Image: &cri.ImageSpec{Image: ref}}
	if password != "" {
		req.Auth = &cri.AuthConfig{Username: "user", Password: password}
	}
	resp, err := n.cri().images.PullImage(n.t.Context(), req)
	if err != nil {
		return err
	}
	id, err := want.ConfigName()
	if err == nil && resp.GetImageRef() != id.String() {
		err = fmt.Errorf("pulled %s as %s, want %s", ref, resp.GetImageRef(), id)
	}
	return err
}

func (n *testNode) wantRefused(ref, password string) {
	n.t.Helper()
	if err := n.pull(ref, password, empty.Image); err == nil || !strings.Contains(err.Error(), "failed to resolve reference") {
		n.t.Errorf("pull %s with password %q: %v", ref, password, err)
	}
}

func (n *testNode) blobPath(blob v1.Hash) string {
	return filepath.Join(n.cfg.rootDir(), "io.containerd.content.v1.content", "blobs", blob.Algorithm, blob.Hex)
}

func TestPeersWithRegistry(t *testing.T) {
	a := inside(t)
	if a == nil {
		return
	}
	reg := newTestRegistry(t)
	writeHosts(t, a, reg.host, reg.Server)
	b := startPeers(t, a)

	// Two nodes that pull concurrently download each layer only once.
	ref, img := reg.push("private:1")
	var group errgroup.Group
	for _, n := range []*testNode{a, b} {
		group.Go(func() error { return n.pull(ref, "right", img) })
	}
	must(t, group.Wait())
	reg.wantDownloads(img, 1, 1)

	// A moved tag is followed, and the registry decides who gets it.
	_, img = reg.push("private:1")
	must(t, a.pull(ref, "right", img))
	b.wantRefused(ref, "")
	b.wantRefused(ref, "wrong")
	reg.password.Store("changed")
	b.wantRefused(ref, "right")
	reg.password.Store("right")
	must(t, b.pull(ref, "right", img))
	must(t, b.pull(ref, "right", img))
	reg.wantDownloads(img, 1, 1)

	// The registry provides what the peer lacks.
	ref, img = reg.push("partial:1")
	must(t, a.pull(ref, "right", img))
	must(t, os.Remove(a.blobPath(layersOf(t, img)[0])))
	must(t, b.pull(ref, "right", img))
	reg.wantDownloads(img, 2, 1)

	// Damaged content is not accepted.
	ref, img = reg.push("damaged:1")
	must(t, a.pull(ref, "right", img))
	for _, layer := range layersOf(t, img) {
		data, err := os.ReadFile(a.blobPath(layer))
		must(t, err)
		must(t, os.WriteFile(a.blobPath(layer), bytes.Repeat([]byte{1}, len(data)), 0o600))
	}
	must(t, b.pull(ref, "right", img))
	reg.wantDownloads(img, 2, 2)

	// Access to one repository gives no access to the peers' content of another.
	ref, img = reg.push("private:2")
	must(t, a.pull(ref, "right", img))
	from, err := name.NewTag(ref)
	must(t, err)
	opts := []remote.Option{remote.WithTransport(reg.Client().Transport), remote.WithAuth(&authn.Basic{Username: "user", Password: "right"})}
	index, err := remote.Get(from, opts...)
	must(t, err)
	other := from.Registry.Repo("public").Tag("same")
	must(t, remote.Push(other, index, opts...))
	must(t, b.pull(other.String(), "", img))
	reg.wantDownloads(img, 2, 2)
}

func TestPeersWithoutRegistry(t *testing.T) {
	a := inside(t)
	if a == nil {
		return
	}
	ctx := t.Context()
	reg := newTestRegistry(t)
	writeHosts(t, a, reg.host, reg.Server)
	b := startPeers(t, a)

	// An imported image is available to all pods, even if the registry refuses them. The newest
	// import wins.
	imported := reg.host + "/imported:1"
	app := appImage(t)
	for _, img := range []v1.Image{labelled(t, app, "old"), app} {
		file := filepath.Join(a.cfg.DataDir, "image.tar.gz")
		saveImage(t, file, imported, img)
		_, err := Import(ctx, a.cfg.SocketPath(), Archive{Path: file})
		must(t, err)
		must(t, b.pull(imported, "", img))
	}
	// A node also serves its copy to peers, including by digest.
	list, err := List(ctx, b.cfg.SocketPath())
	must(t, err)
	_, err = Remove(ctx, a.cfg.SocketPath(), imported, false)
	must(t, err)
	for _, image := range list {
		if image.Name == imported {
			must(t, a.pull(reg.host+"/imported@"+image.Digest, "", app))
		}
	}
	must(t, a.pull(imported, "", app))
	pod := a.runPod(ctx, "copied")
	id, _ := pod.run(ctx, imported, "server")
	a.say(ctx, id, "from a peer")
	pod.remove(ctx)

	private, privateImage := reg.push("private:1")
	public, publicImage := reg.push("public:1")
	must(t, a.pull(private, "right", privateImage))
	must(t, a.pull(public, "", publicImage))
	reg.status.Store(http.StatusNotFound)
	b.wantRefused(public, "")
	reg.status.Store(statusHang)
	err = b.pull(public, "", publicImage)
	reg.status.Store(http.StatusServiceUnavailable)
	close(reg.hangUp)
	must(t, err)
	must(t, b.pull(public, "wrong", publicImage))
	for range 2 { // before and after b has a copy
		b.wantRefused(private, "")
		b.wantRefused(private, "wrong")
		must(t, b.pull(private, "right", privateImage))
	}
	reg.Close()
	must(t, a.pull(private, "right", privateImage))
	a.wantRefused(reg.host+"/public:2", "")
}

func TestPeersGetTimeOfPreloadedArchive(t *testing.T) {
	n := inside(t)
	if n == nil {
		return
	}
	must(t, os.Mkdir(peerSockets, 0o700))
	app, past, future := appImage(t), time.Unix(1e9, 0), time.Now().Add(24*time.Hour)
	for tag, modified := range map[string]time.Time{"past": past, "future": future} {
		file := filepath.Join(n.cfg.PreloadDir(), tag+".tar.gz")
		saveImage(t, file, "example.com/app:"+tag, app)
		must(t, os.Chtimes(file, modified, modified))
	}
	n.start()
	client, err := Connect(t.Context(), n.cfg.SocketPath())
	must(t, err)
	defer func() { _ = client.Close() }()
	tagged := func(tag string) time.Time {
		offer, err := peerStore{client}.Lookup(t.Context(), peerimage.Query{Name: "example.com/app:" + tag, Platform: machine()})
		if err != nil || offer == nil {
			t.Fatalf("%s: no offer: %v", tag, err)
		}
		return offer.Tagged
	}
	if got := tagged("past"); !got.Equal(past) {
		t.Errorf("an archive from %s was tagged at %s", past, got)
	}
	if got := tagged("future"); !got.Before(future) {
		t.Errorf("an archive was tagged in the future, at %s", got)
	}
}

// TestPeersOfOtherPlatforms checks that an import is offered for exactly the platforms in its archive.
func TestPeersOfOtherPlatforms(t *testing.T) {
	n := inside(t)
	if n == nil {
		return
	}
	ctx := t.Context()
	must(t, os.Mkdir(peerSockets, 0o700))
	n.start()
	layerTar, err := tarOf(tarFile{"file", 0o644, []byte("x")})
	must(t, err)
	layer := newBlob(ocispec.MediaTypeImageLayer, layerTar)
	here := "linux/" + platforms.DefaultSpec().Architecture
	mine, other, single := platformImage(t, here, "mine", layer), platformImage(t, "linux/s390x", "other", layer), platformImage(t, here, "single", layer)
	spare := platformImage(t, here, "spare", layer)
	index := imageIndex(t, map[string]blob{here: mine[0], "linux/s390x": other[0], "linux/ppc64le": newBlob(ocispec.MediaTypeImageManifest, []byte("absent"))})
	archive := layoutArchive(t, []named{{"example.com/multi:1", index}, {"example.com/single:1", single[0]}, {"example.com/spare:1", spare[0]}},
		slices.Concat(mine, other, single, spare, []blob{index})...)
	_, err = Import(ctx, n.cfg.SocketPath(), Archive{Reader: bytes.NewReader(archive)})
	must(t, err)
	_, err = Remove(ctx, n.cfg.SocketPath(), "example.com/spare:1", false) // collects garbage
	must(t, err)

	exchange, err := testExchange(Config{StateDir: "client"})
	must(t, err)
	for _, c := range []struct {
		name, platform string
		want           int
	}{
		{"multi:1", here, 1}, {"multi:1", "linux/s390x", 1}, {"multi:1", "linux/ppc64le", 0}, {"multi:1", "linux/riscv64", 0},
		{"multi@" + mine[0].desc.Digest.String(), here, 1}, {"multi@" + mine[0].desc.Digest.String(), "linux/s390x", 0},
		{"single:1", here, 1}, {"single:1", "linux/s390x", 0},
	} {
		offers := exchange.Find(ctx, peerimage.Query{Name: "example.com/" + c.name, Platform: platforms.MustParse(c.platform)})
		if len(offers) != c.want {
			t.Errorf("%s for %s: offers %v", c.name, c.platform, offers)
		}
	}
}

func TestAccessLabels(t *testing.T) {
	const repository = "example.com/app"
	mine := peerimage.Fingerprint(repository, "user", "right")
	source := labels.LabelDistributionSource + ".example.com"
	for label, want := range map[string]peerimage.Access{
		"other": "", // imported by an older version, or with ctr
		labelFor(peerimage.Imported, repository, ""): peerimage.Imported,
		source: "",
		labelFor(peerimage.Authorized, repository, mine): peerimage.Authorized,
		labelFor(peerimage.Authorized, repository, "x"):  "",
		labelFor(peerimage.Public, repository, ""):       peerimage.Public,
		labelFor(peerimage.Public, "example.com/b", ""):  "",
	} {
		if got := accessOf(map[string]string{label: "x"}, repository, mine); got != want {
			t.Errorf("%s gives %q, want %q", label, got, want)
		}
	}
	recorded := map[string]string{source: "0"}
	for i := range maxAccessLabels {
		recorded[fmt.Sprint(accessLabel, i)] = time.Unix(int64(i), 0).UTC().Format(time.RFC3339)
	}
	if got := surplusAccessLabels(recorded); len(got) != 1 || got[0] != accessLabel+"0" {
		t.Errorf("dropped %v", got)
	}
}

func TestRotatingTokensKeepPublicAccess(t *testing.T) {
	const repository = "example.com/app"
	anonymous := peerimage.Fingerprint(repository, "", "")
	recorded := map[string]string{labelFor(peerimage.Authorized, repository, anonymous): "0"}
	for i := range 2 * maxAccessLabels {
		for _, old := range surplusAccessLabels(recorded) {
			delete(recorded, old)
		}
		recorded[labelFor(peerimage.Authorized, repository, fmt.Sprint("token", i))] = "1"
	}
	if got := accessOf(recorded, repository, anonymous); got != peerimage.Public {
		t.Errorf("access is %q", got)
	}
}
