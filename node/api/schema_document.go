package api

import (
	"bytes"
	"cmp"
	"compress/gzip"
	"io"
	"maps"
	"net/http"
	"strings"

	"github.com/munnerz/goautoneg"
	"k8s.io/apiserver/pkg/util/responsewriter"
)

// document is a recorded response of one of upstream's OpenAPI handlers. It takes about
// a hundredth of the memory of the parsed schema that the handler keeps.
type document struct {
	status  int
	header  http.Header
	gzipped []byte
	source  string // version 2 only: ETag of the aggregator's document that it includes
}

// documentKey has the parts of a request that the response depends on.
type documentKey struct{ path, mediaType string }

// negotiate returns the key of the document that r asks for. version is "v2" or "v3". If the client
// accepts no supported media type, negotiate answers the request and returns false.
func negotiate(w http.ResponseWriter, r *http.Request, version string) (documentKey, bool) {
	spec := "application/com.github.proto-openapi.spec." + version
	protobuf, deprecated := spec+".v1.0+protobuf", spec+"@v1.0+protobuf"
	mediaType := goautoneg.Negotiate(cmp.Or(r.Header.Get("Accept"), "*/*"), []string{"application/json", protobuf, deprecated})
	switch mediaType {
	case "":
		w.Header().Add("Vary", "Accept")
		http.Error(w, "the Accept header must allow application/json or "+protobuf, http.StatusNotAcceptable)
		return documentKey{}, false
	case deprecated:
		mediaType = protobuf
	}
	return documentKey{path: r.URL.Path, mediaType: mediaType}, true
}

// fetched is a complete response in memory.
type fetched interface {
	RespCode() int
	Header() http.Header
	Data() []byte
}

// fetch sends handler a GET for the path of r, with only the given headers.
func fetch(handler http.Handler, r *http.Request, header http.Header) fetched {
	r = r.Clone(r.Context())
	r.Method, r.URL.RawQuery, r.Header = http.MethodGet, "", header
	response := responsewriter.NewInMemoryResponseWriter()
	handler.ServeHTTP(response, r)
	return response
}

// record returns the response of handler to the path of r, in the given media type.
func record(handler http.Handler, r *http.Request, mediaType string) *document {
	response := fetch(handler, r, http.Header{"Accept": {mediaType}})
	var body bytes.Buffer
	z := gzip.NewWriter(&body)
	_, _ = z.Write(response.Data()) // writes to a buffer cannot fail
	_ = z.Close()
	header := response.Header().Clone()
	header.Del("Content-Length")
	header.Del("Accept-Ranges")
	if !strings.Contains(strings.Join(header.Values("Vary"), ","), "Accept-Encoding") {
		header.Add("Vary", "Accept-Encoding")
	}
	// Upstream writes nothing if it cannot build the document.
	status := cmp.Or(response.RespCode(), http.StatusInternalServerError)
	return &document{status: status, header: header, gzipped: bytes.Clone(body.Bytes())}
}

// ServeHTTP replays the response. It honours If-None-Match.
func (d *document) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	maps.Copy(w.Header(), d.header.Clone())
	if tag := d.header.Get("Etag"); d.status == http.StatusOK && tag != "" && strings.Contains(r.Header.Get("If-None-Match"), tag) {
		w.WriteHeader(http.StatusNotModified)
		return
	}
	var body io.Reader = bytes.NewReader(d.gzipped)
	if acceptsGzip(r) {
		w.Header().Set("Content-Encoding", "gzip")
	} else {
		z, err := gzip.NewReader(body)
		if err != nil {
			http.Error(w, "decompress OpenAPI document: "+err.Error(), http.StatusInternalServerError)
			return
		}
		body = z
	}
	w.WriteHeader(d.status)
	_, _ = io.Copy(w, body) // fails only if the client is gone
}

// acceptsGzip reports whether the client lists gzip without a weight.
func acceptsGzip(r *http.Request) bool {
	for coding := range strings.SplitSeq(r.Header.Get("Accept-Encoding"), ",") {
		if strings.TrimSpace(coding) == "gzip" {
			return true
		}
	}
	return false
}
