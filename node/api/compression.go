package api

import (
	"net/http"
	"net/netip"

	"k8s.io/apiserver/pkg/endpoints/request"
)

// plainLocalWatches turns off compression for watches over loopback. These are the
// daemon's own, and each would keep a decompressor of 50 KB for as long as it lasts.
func plainLocalWatches(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		info, known := request.RequestInfoFrom(r.Context())
		if known && info.Verb == "watch" {
			if from, err := netip.ParseAddrPort(r.RemoteAddr); err == nil && from.Addr().IsLoopback() {
				r = r.Clone(r.Context())
				r.Header.Del("Accept-Encoding")
			}
		}
		next.ServeHTTP(w, r)
	})
}
