package api

import (
	"fmt"
	"net/http"

	"k8s.io/apiserver/pkg/server/mux"
	"k8s.io/apiserver/pkg/server/routes"
	"k8s.io/kube-openapi/pkg/aggregator"
	"k8s.io/kube-openapi/pkg/handler"
	"k8s.io/kube-openapi/pkg/validation/spec"
)

// OpenAPI version 2 is one document for all resources. Upstream's aggregator merges it
// and then keeps every input and every encoding forever, 30 MB for the built-in
// resources. So the aggregator gets an empty document for these and merges only custom
// and aggregated resources. The built-in resources are added in front of it.

// serveEmptyV2 is the built-in server's answer to the aggregator.
func serveEmptyV2(w http.ResponseWriter, _ *http.Request) {
	w.Header().Set("Content-Type", "application/json")
	_, _ = w.Write([]byte(`{"swagger":"2.0","paths":{}}`))
}

// filterV2 serves the complete document. next is the aggregator, behind authorization.
func (s *schemas) filterV2(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != schemaV2 {
			next.ServeHTTP(w, r)
			return
		}
		key, ok := negotiate(w, r, "v2")
		if !ok {
			return
		}
		doc, err := s.documentV2(next, r, key)
		if err != nil {
			http.Error(w, "build OpenAPI document: "+err.Error(), http.StatusServiceUnavailable)
			return
		}
		doc.ServeHTTP(w, r)
	})
}

// documentV2 returns the recorded document, and rebuilds it if the aggregator's has changed.
// It fetches that under the lock, so that waiting requests do not each hold a copy.
func (s *schemas) documentV2(next http.Handler, r *http.Request, key documentKey) (*document, error) {
	s.building.Lock()
	defer s.building.Unlock()
	header := http.Header{"Accept": {"application/json"}}
	known := s.recorded(key)
	if known != nil {
		header.Set("If-None-Match", known.source)
	}
	others := fetch(next, r, header)
	switch {
	case known != nil && others.RespCode() == http.StatusNotModified:
		return known, nil
	case others.RespCode() != http.StatusOK:
		return nil, fmt.Errorf("aggregator answered with status %d", others.RespCode())
	}
	merged, err := s.mergeV2(others.Data())
	if err != nil {
		return nil, err
	}
	m := mux.NewPathRecorderMux("schema")
	handler.NewOpenAPIService(merged).RegisterOpenAPIVersionedService(schemaV2, m)
	doc := record(m, r, key.mediaType)
	doc.source = others.Header().Get("Etag")
	s.remember(key, doc)
	return doc, nil
}

// mergeV2 adds the built-in resources to the aggregator's document. They come first,
// so their definitions keep their names in a conflict.
func (s *schemas) mergeV2(othersJSON []byte) (*spec.Swagger, error) {
	var others spec.Swagger
	if err := others.UnmarshalJSON(othersJSON); err != nil {
		return nil, fmt.Errorf("parse the aggregator's document: %w", err)
	}
	_, built := routes.OpenAPI{Config: new(*s.v2)}.InstallV2(s.container, mux.NewPathRecorderMux("unused")) // a copy: see forget
	// The merge compares definitions by their Go values, so both must come from JSON.
	data, err := built.MarshalJSON()
	if err != nil {
		return nil, fmt.Errorf("encode built-in resources: %w", err)
	}
	var merged spec.Swagger
	if err := merged.UnmarshalJSON(data); err != nil {
		return nil, fmt.Errorf("parse built-in resources: %w", err)
	}
	if err := aggregator.MergeSpecsIgnorePathConflictRenamingDefinitionsAndParameters(&merged, &others); err != nil {
		return nil, fmt.Errorf("merge documents: %w", err)
	}
	return &merged, nil
}
