package runtime

import (
	"context"
	"encoding/base64"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"sync/atomic"

	"github.com/containerd/containerd/v2/core/remotes/docker"
	"github.com/containerd/containerd/v2/core/remotes/docker/config"
	"github.com/containerd/errdefs"
	ocispec "github.com/opencontainers/image-spec/specs-go/v1"
	cri "k8s.io/cri-api/pkg/apis/runtime/v1"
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

// resolution is a running request to a registry and its mirrors for the digest of a name.
type resolution struct {
	done   chan struct{} // closed when target and err are set
	target ocispec.Descriptor
	err    error

	rejected atomic.Bool // some host rejected the credentials
	answered atomic.Bool // the last request got an answer that is no temporary failure
}

// resolve starts a resolution with the hosts.toml files in dirs. It ends with ctx.
func resolve(ctx context.Context, dirs []string, name string, creds credentials) *resolution {
	r := &resolution{done: make(chan struct{})}
	resolver := docker.NewResolver(docker.ResolverOptions{Hosts: config.ConfigureHosts(ctx, config.HostOptions{
		Credentials: creds.forHost,
		HostDir: func(host string) (string, error) {
			for _, root := range dirs {
				if dir, err := config.HostDirFromRoot(root)(host); !errdefs.IsNotFound(err) {
					return dir, err
				}
			}
			return "", errdefs.ErrNotFound
		},
		UpdateClient: func(client *http.Client) error {
			client.Transport = observedTransport{client.Transport, r}
			return nil
		},
	})})
	go func() {
		defer close(r.done)
		_, r.target, r.err = resolver.Resolve(ctx, name)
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

// refused reports whether a resolution that has not succeeded got "no" for an answer,
// as opposed to no answer. The resolver's error cannot tell: with mirrors it is the
// error of only one host.
func (r *resolution) refused() bool { return r.rejected.Load() || r.finished() && r.answered.Load() }

// observedTransport records the outcome of each request in a resolution.
type observedTransport struct {
	next       http.RoundTripper
	resolution *resolution
}

func (t observedTransport) RoundTrip(req *http.Request) (*http.Response, error) {
	resp, err := t.next.RoundTrip(req)
	if err != nil {
		t.resolution.answered.Store(false)
		return nil, err
	}
	code := resp.StatusCode
	t.resolution.answered.Store(code < http.StatusInternalServerError && code != http.StatusTooManyRequests && code != http.StatusRequestTimeout)
	// 401 to a request without credentials only asks for them.
	if code == http.StatusForbidden || code == http.StatusUnauthorized && req.Header.Get("Authorization") != "" {
		t.resolution.rejected.Store(true)
	}
	return resp, nil
}
