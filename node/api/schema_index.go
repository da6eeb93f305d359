package api

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"runtime/debug"
	"slices"
	"strings"
	"time"

	restful "github.com/emicklei/go-restful/v3"
	utilfeature "k8s.io/apiserver/pkg/util/feature"
	"k8s.io/kube-openapi/pkg/handler3"
)

// schemaIndex lists the OpenAPI version 3 documents. Clients cache a document by the hash in its
// URL. Upstream hashes the content, which means building every document at startup. This index
// hashes the inputs of the documents instead.
type schemaIndex struct {
	hash  string
	data  []byte
	built time.Time
}

// newSchemaIndex lists a document for each service. args are the user's API server flags.
func newSchemaIndex(services []*restful.WebService, args []string) (*schemaIndex, error) {
	inputs, err := schemaSettings(args)
	if err != nil {
		return nil, err
	}
	for _, service := range services {
		for _, route := range service.Routes() {
			inputs = append(inputs, route.Method+" "+route.Path)
		}
	}
	slices.Sort(inputs)
	hash := fmt.Sprintf("%X", sha256.Sum256([]byte(strings.Join(inputs, "\n"))))
	index := handler3.OpenAPIV3Discovery{Paths: map[string]handler3.OpenAPIV3DiscoveryGroupVersion{}}
	for _, service := range services {
		root := service.RootPath()
		index.Paths[strings.TrimPrefix(root, "/")] = handler3.OpenAPIV3DiscoveryGroupVersion{
			ServerRelativeURL: schemaV3 + root + "?hash=" + hash,
		}
	}
	data, err := json.Marshal(index)
	if err != nil {
		return nil, fmt.Errorf("list API schemas: %w", err)
	}
	return &schemaIndex{hash: hash, data: data, built: time.Now()}, nil
}

// schemaSettings returns what the documents depend on besides the routes: the binary, the feature
// gates and the user's arguments.
func schemaSettings(args []string) ([]string, error) {
	binary, err := os.Stat("/proc/self/exe")
	if err != nil {
		return nil, fmt.Errorf("identify the binary: %w", err)
	}
	settings := []string{fmt.Sprintf("%d %d %q", binary.Size(), binary.ModTime().Unix(), args)}
	if build, ok := debug.ReadBuildInfo(); ok { // reproducible builds all have the same time
		settings = append(settings, build.String())
	}
	for gate := range utilfeature.DefaultMutableFeatureGate.GetAll() {
		settings = append(settings, fmt.Sprintf("%s=%t", gate, utilfeature.DefaultFeatureGate.Enabled(gate)))
	}
	return settings, nil
}

// ServeHTTP serves the index.
func (i *schemaIndex) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Etag", `"`+i.hash+`"`)
	w.Header().Set("Content-Type", "application/json")
	http.ServeContent(w, r, schemaV3, i.built, bytes.NewReader(i.data))
}

// allowCaching lets the client keep a document if r has the current hash. A request with another
// node's hash gets this node's document, and must not keep it.
func (i *schemaIndex) allowCaching(w http.ResponseWriter, r *http.Request) {
	if r.URL.Query().Get("hash") == i.hash {
		w.Header().Set("Cache-Control", "public, immutable")
		w.Header().Set("Expires", time.Now().AddDate(1, 0, 0).UTC().Format(http.TimeFormat))
	}
}
