package runtime

import (
	"cmp"
	"context"
	"encoding/base64"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/containerd/containerd/v2/core/remotes/docker"
	"github.com/containerd/containerd/v2/core/remotes/docker/config"
	"github.com/containerd/errdefs"
	"github.com/distribution/reference"
	ocispec "github.com/opencontainers/image-spec/specs-go/v1"
	cri "k8s.io/cri-api/pkg/apis/runtime/v1"

	"github.com/mootkube/moot/node/peerimage"
)

const (
	// registryWait is how long a pull waits for a registry that is not known to be slow,
	// if a peer has an image that the pod may use.
	registryWait = 5 * time.Second
	// resolveTimeout ends a resolution. It allows for some mirrors that drop packets, each
	// of which takes 30 seconds.
	resolveTimeout = 2 * time.Minute
	// slowMemory is how long fast answers do not change that a registry counts as slow.
	slowMemory = time.Hour
	// maxSlowRegistries is how many slow registries are remembered.
	maxSlowRegistries = 256
)

// credentials are what a pod presents to a registry.
type credentials struct {
	user, secret string
	host         string // the only host that gets them; any if empty
}

// parseCredentials reads auth in the same way as containerd's CRI plugin, whose
// function is internal.
func parseCredentials(auth *cri.AuthConfig) (credentials, error) {
	var c credentials
	if address := auth.GetServerAddress(); address != "" {
		u, err := url.Parse(address)
		if err != nil {
			return c, fmt.Errorf("parse server address: %w", err)
		}
		if c.host = u.Host; c.host == "" {
			return c, nil // matches no registry
		}
	}
	switch {
	case auth.GetUsername() != "":
		c.user, c.secret = auth.GetUsername(), auth.GetPassword()
	case auth.GetIdentityToken() != "":
		c.secret = auth.GetIdentityToken()
	case auth.GetAuth() != "":
		decoded, err := base64.StdEncoding.DecodeString(auth.GetAuth())
		if err != nil {
			return c, fmt.Errorf("decode credentials: %w", err)
		}
		c.user, c.secret, _ = strings.Cut(string(decoded), ":")
	}
	return c, nil
}

func (c credentials) forHost(host string) (user, secret string, err error) {
	if c.host != "" && c.host != host {
		return "", "", nil
	}
	return c.user, c.secret, nil
}

// registries resolves names, and remembers which registries answer slowly. Otherwise a
// registry that always needs more than registryWait could never move a tag or refuse a pod.
type registries struct {
	dirs      []string          // with hosts.toml files
	transport http.RoundTripper // replaces the network in tests

	mu   sync.Mutex
	slow map[string]slowAnswer // by domain
}

type slowAnswer struct {
	at   time.Time
	took time.Duration
}

// wait returns how long a pull waits for a registry before it uses the cluster's copy.
func (g *registries) wait(domain string) time.Duration {
	g.mu.Lock()
	defer g.mu.Unlock()
	return max(registryWait, 2*g.slow[domain].took)
}

// record notes how a resolution ended.
func (g *registries) record(domain string, answered bool, took time.Duration) {
	g.mu.Lock()
	defer g.mu.Unlock()
	last, known := g.slow[domain]
	switch {
	case answered && took >= registryWait:
		if g.slow == nil || !known && len(g.slow) >= maxSlowRegistries {
			g.slow = map[string]slowAnswer{}
		}
		g.slow[domain] = slowAnswer{time.Now(), took}
	case !answered || time.Since(last.at) > slowMemory:
		delete(g.slow, domain)
	}
}

// resolution is a running request to a registry and its mirrors for the digest of a name.
type resolution struct {
	done   chan struct{} // closed when target and err are set
	target ocispec.Descriptor
	err    error

	// Only the resolver's goroutine uses these. It asks one host after the other.
	hosts    []docker.RegistryHost // the mirrors, then the upstream registry
	atMirror bool                  // the current request is for a mirror or its token server

	rejected       atomic.Bool // the upstream registry rejected the credentials
	mirrorRejected atomic.Bool // a mirror rejected them
	answered       atomic.Bool // the last request got an answer that is no temporary failure
}

// resolve starts a resolution. It outlives ctx by up to resolveTimeout, to learn whether
// the registry is slow or down.
func (g *registries) resolve(ctx context.Context, name reference.Named, creds credentials) *resolution {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), resolveTimeout)
	r := &resolution{done: make(chan struct{})}
	hosts := config.ConfigureHosts(ctx, config.HostOptions{
		Credentials: creds.forHost,
		HostDir: func(host string) (string, error) {
			for _, root := range g.dirs {
				if dir, err := config.HostDirFromRoot(root)(host); !errdefs.IsNotFound(err) {
					return dir, err
				}
			}
			return "", errdefs.ErrNotFound
		},
		UpdateClient: func(client *http.Client) error {
			client.Transport = observedTransport{cmp.Or(g.transport, client.Transport), r}
			return nil
		},
	})
	resolver := docker.NewResolver(docker.ResolverOptions{Hosts: func(domain string) (_ []docker.RegistryHost, err error) {
		r.hosts, err = hosts(domain)
		return r.hosts, err
	}})
	go func() {
		defer close(r.done)
		defer cancel()
		start := time.Now()
		_, r.target, r.err = resolver.Resolve(ctx, name.String())
		if r.err != nil && ctx.Err() != nil {
			r.answered.Store(false) // the headers may have arrived, but not the body
		}
		g.record(reference.Domain(name), r.answered.Load(), time.Since(start))
	}()
	return r
}

// finished reports whether target and err are set.
func (r *resolution) finished() bool {
	select {
	case <-r.done:
		return true
	default:
		return false
	}
}

// result waits until the resolution or ctx ends, and returns the error.
func (r *resolution) result(ctx context.Context) error {
	select {
	case <-r.done:
		return r.err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// allowed returns which of the cluster's images a pod may use while the resolution has not
// succeeded. That depends on whether the answer was "no" or there was none. The resolver's
// error cannot tell: with mirrors it is the error of only one host.
func (r *resolution) allowed() []peerimage.Access {
	switch {
	case r.finished() && r.answered.Load() || r.rejected.Load():
		return []peerimage.Access{peerimage.Imported}
	case r.mirrorRejected.Load():
		// No private images: this mirror may be the host that accepted the credentials earlier.
		return []peerimage.Access{peerimage.Imported, peerimage.Public}
	}
	return []peerimage.Access{peerimage.Imported, peerimage.Public, peerimage.Authorized}
}

// observedTransport records the outcome of each request in a resolution.
type observedTransport struct {
	next       http.RoundTripper
	resolution *resolution
}

func (t observedTransport) RoundTrip(req *http.Request) (*http.Response, error) {
	r := t.resolution
	// A redirect or a request for a token belongs to the host that was asked before.
	if req.Response == nil && slices.ContainsFunc(r.hosts, func(h docker.RegistryHost) bool { return h.Host == req.URL.Host }) {
		r.atMirror = req.URL.Host != r.hosts[len(r.hosts)-1].Host
	}
	resp, err := t.next.RoundTrip(req)
	if err != nil {
		r.answered.Store(false)
		return nil, err
	}
	code := resp.StatusCode
	r.answered.Store(code < http.StatusInternalServerError && code != http.StatusTooManyRequests && code != http.StatusRequestTimeout)
	// 401 to a request without credentials only asks for them.
	if code == http.StatusForbidden || code == http.StatusUnauthorized && req.Header.Get("Authorization") != "" {
		if r.atMirror {
			r.mirrorRejected.Store(true)
		} else {
			r.rejected.Store(true)
		}
	}
	return resp, nil
}
