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
	request.Header = http.Header{"Accept": {"application/json"}, "If-None-Match": {`"1"`}}
	doc := record(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("If-None-Match") != "" {
			t.Error("the recorded request is conditional")
		}
		w.Header().Set("Etag", `"1"`)
		w.Header().Set("Content-Type", r.Header.Get("Accept"))
		_, _ = io.WriteString(w, "{}")
	}), request)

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
	record(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}), r).ServeHTTP(w, r)
	if w.Code != http.StatusInternalServerError {
		t.Errorf("status is %d, want 500", w.Code)
	}
}
