package runtime

import (
	"context"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distribution/reference"
	"github.com/opencontainers/go-digest"

	"github.com/mootkube/moot/node/peerimage"
)

const testDomain = "registry.example.com"

type transportFunc func(*http.Request) (*http.Response, error)

func (f transportFunc) RoundTrip(req *http.Request) (*http.Response, error) { return f(req) }

// manifestResponse answers a request for a manifest. Status 0 is a network error.
func manifestResponse(req *http.Request, status int) (*http.Response, error) {
	if status == 0 {
		return nil, errors.New("unreachable")
	}
	w := httptest.NewRecorder()
	w.Header().Set("Content-Length", "1")
	w.Header().Set("Docker-Content-Digest", digest.FromString("x").String())
	w.Header().Set("WWW-Authenticate", `Basic realm="test"`)
	w.WriteHeader(status)
	resp := w.Result()
	resp.Request = req
	return resp, nil
}

// resolveApp resolves an image of testDomain, and waits for the result.
func resolveApp(ctx context.Context, t *testing.T, g *registries, suffix string) *resolution {
	t.Helper()
	named, err := reference.ParseNamed(testDomain + "/app" + suffix)
	must(t, err)
	r := g.resolve(ctx, named, credentials{user: "user", secret: "secret"})
	<-r.done
	return r
}

func TestResolveRemembersSlowRegistry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ended, cancel := context.WithCancel(t.Context())
		cancel() // the pull has returned with the cluster's copy
		g := &registries{}
		for i, c := range []struct {
			pause, delay time.Duration
			status       int
			want         time.Duration
		}{
			{0, time.Second, http.StatusOK, registryWait},
			{0, 30 * time.Second, http.StatusOK, time.Minute},
			{0, time.Second, http.StatusOK, time.Minute},
			{slowMemory, time.Second, http.StatusOK, registryWait},
			{0, 10 * time.Second, http.StatusNotFound, 20 * time.Second},
			{0, 10 * time.Second, 0, registryWait},
		} {
			<-time.After(c.pause)
			g.transport = transportFunc(func(req *http.Request) (*http.Response, error) {
				select {
				case <-time.After(c.delay):
					return manifestResponse(req, c.status)
				case <-req.Context().Done():
					return nil, req.Context().Err()
				}
			})
			resolveApp(ended, t, g, ":1")
			if got := g.wait(testDomain); got != c.want {
				t.Errorf("step %d: pulls wait %s, want %s", i, got, c.want)
			}
			if got := g.wait("other.example.com"); got != registryWait {
				t.Errorf("step %d: pulls wait %s for another registry", i, got)
			}
		}
	})
}

func TestResolveEndsStalledBody(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := &registries{transport: transportFunc(func(req *http.Request) (*http.Response, error) {
			body, w := io.Pipe()
			context.AfterFunc(req.Context(), func() { _ = w.CloseWithError(req.Context().Err()) })
			return &http.Response{StatusCode: http.StatusOK, ContentLength: -1, Body: body, Request: req}, nil
		})}
		start := time.Now()
		r := resolveApp(t.Context(), t, g, ":1")
		if took := time.Since(start); !errors.Is(r.err, context.DeadlineExceeded) || took != resolveTimeout {
			t.Errorf("%v after %s", r.err, took)
		}
		if !slices.Contains(r.allowed(), peerimage.Authorized) || g.wait(testDomain) != registryWait {
			t.Error("a stalled body counts as an answer")
		}
	})
}

func TestResolveWithMirror(t *testing.T) {
	dir := t.TempDir()
	must(t, os.Mkdir(filepath.Join(dir, testDomain), 0o700))
	must(t, os.WriteFile(filepath.Join(dir, testDomain, "hosts.toml"), []byte(`[host."https://mirror.example.com"]`), 0o600))
	all := []peerimage.Access{peerimage.Imported, peerimage.Public, peerimage.Authorized}
	imported, public := all[:1], all[:2]
	for _, c := range []struct {
		mirror, upstream int
		want             []peerimage.Access
	}{
		{0, 0, all},
		{http.StatusNotFound, 0, all},
		{http.StatusUnauthorized, 0, public},
		{http.StatusForbidden, http.StatusServiceUnavailable, public},
		{http.StatusForbidden, http.StatusNotFound, imported},
		{http.StatusForbidden, http.StatusUnauthorized, imported},
		{0, http.StatusForbidden, imported},
	} {
		for _, suffix := range []string{":1", "@" + digest.FromString("x").String()} {
			synctest.Test(t, func(t *testing.T) {
				g := &registries{dirs: []string{dir}, transport: transportFunc(func(req *http.Request) (*http.Response, error) {
					if req.URL.Host == testDomain {
						return manifestResponse(req, c.upstream)
					}
					return manifestResponse(req, c.mirror)
				})}
				if got := resolveApp(t.Context(), t, g, suffix).allowed(); !slices.Equal(got, c.want) {
					t.Errorf("app%s, %+v: allowed %v", suffix, c, got)
				}
			})
		}
	}
}
