package api

import (
	"compress/gzip"
	"io"
	"net/http"
	"net/http/httptest"
	"testing"
)

func TestDocumentReplaysResponse(t *testing.T) {
	request := httptest.NewRequestWithContext(t.Context(), http.MethodGet, schemaV2, nil)
	request.Header = http.Header{"If-None-Match": {`"1"`}}
	doc := record(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("If-None-Match") != "" {
			t.Error("the recorded request is conditional")
		}
		w.Header().Set("Etag", `"1"`)
		w.Header().Set("Content-Type", r.Header.Get("Accept"))
		_, _ = io.WriteString(w, "{}")
	}), request, "application/json")

	for _, c := range []struct {
		header   http.Header
		status   int
		encoding string
		body     string
	}{
		{http.Header{}, http.StatusOK, "", "{}"},
		{http.Header{"Accept-Encoding": {"br, gzip"}}, http.StatusOK, "gzip", "{}"},
		{http.Header{"Accept-Encoding": {"gzip;q=0"}}, http.StatusOK, "", "{}"},
		{http.Header{"If-None-Match": {`"0", "1"`}}, http.StatusNotModified, "", ""},
		{http.Header{"If-None-Match": {`"11"`}}, http.StatusOK, "", "{}"},
	} {
		request.Header = c.header
		response := httptest.NewRecorder()
		doc.ServeHTTP(response, request)
		var reader io.Reader = response.Body
		encoding := response.Header().Get("Content-Encoding")
		if encoding == "gzip" {
			var err error
			if reader, err = gzip.NewReader(reader); err != nil {
				t.Fatal(err)
			}
		}
		body, err := io.ReadAll(reader)
		if err != nil || response.Code != c.status || encoding != c.encoding || string(body) != c.body ||
			response.Header().Get("Content-Type") != "application/json" {
			t.Errorf("%v: status %d, header %v, body %q, error %v", c.header, response.Code, response.Header(), body, err)
		}
	}
}

func TestDocumentOfSilentHandlerIsAnError(t *testing.T) {
	r := httptest.NewRequestWithContext(t.Context(), http.MethodGet, schemaV3, nil)
	w := httptest.NewRecorder()
	record(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}), r, "application/json").ServeHTTP(w, r)
	if w.Code != http.StatusInternalServerError {
		t.Errorf("status is %d, want 500", w.Code)
	}
}

func TestNegotiate(t *testing.T) {
	const protobuf = "application/com.github.proto-openapi.spec.v3.v1.0+protobuf"
	for accept, want := range map[string]string{
		"":                                    "application/json",
		"application/json, */*":               "application/json",
		"text/html, application/*;q=0.5":      "application/json",
		"application/json;q=0.5, " + protobuf: protobuf,
		"application/com.github.proto-openapi.spec.v3@v1.0+protobuf": protobuf,
		"application/com.github.proto-openapi.spec.v2@v1.0+protobuf": "",
		"text/html": "",
		"garbage":   "",
	} {
		r := httptest.NewRequestWithContext(t.Context(), http.MethodGet, schemaV3+"/api/v1", nil)
		r.Header.Set("Accept", accept)
		w := httptest.NewRecorder()
		key, ok := negotiate(w, r, "v3")
		refused := w.Code == http.StatusNotAcceptable
		if key.mediaType != want || ok != (want != "") || ok == refused {
			t.Errorf("Accept %q: got %q, %t and status %d, want %q", accept, key.mediaType, ok, w.Code, want)
		}
	}
}
