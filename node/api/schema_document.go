package api

import (
	"bytes"
	"cmp"
	"compress/gzip"
	"io"
	"maps"
	"net/http"
	"strings"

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

// record returns the response of handler to the path and Accept header of r.
func record(handler http.Handler, r *http.Request) *document {
	response := fetch(handler, r, http.Header{"Accept": {r.Header.Get("Accept")}})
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
	// Upstream writes nothing if it cannot parse the Accept header or build the document.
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
