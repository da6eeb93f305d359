package api

import (
	"net/http"
	"net/http/httptest"
	"testing"

	"k8s.io/apiserver/pkg/endpoints/request"
)

func TestOnlyLocalWatchesAreUncompressed(t *testing.T) {
	for _, c := range []struct{ verb, from, want string }{
		{"watch", "127.0.0.1:40000", ""},
		{"watch", "[::1]:40000", ""},
		{"watch", "192.0.2.1:40000", "gzip"},
		{"list", "127.0.0.1:40000", "gzip"},
	} {
		ctx := request.WithRequestInfo(t.Context(), &request.RequestInfo{Verb: c.verb})
		r := httptest.NewRequestWithContext(ctx, http.MethodGet, "/api/v1/pods", nil)
		r.RemoteAddr = c.from
		r.Header.Set("Accept-Encoding", "gzip")
		got := "no request"
		next := http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { got = r.Header.Get("Accept-Encoding") })
		plainLocalWatches(next).ServeHTTP(httptest.NewRecorder(), r)
		if got != c.want {
			t.Errorf("%s from %s: Accept-Encoding is %q, want %q", c.verb, c.from, got, c.want)
		}
	}
}
