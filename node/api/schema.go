package api

import (
	"net/http"
	"slices"
	"sync"

	restful "github.com/emicklei/go-restful/v3"
	apiextensions "k8s.io/apiextensions-apiserver/pkg/apiserver"
	"k8s.io/apiserver/pkg/endpoints/openapi"
	genericapiserver "k8s.io/apiserver/pkg/server"
	"k8s.io/apiserver/pkg/server/mux"
	"k8s.io/apiserver/pkg/server/routes"
	openapiutil "k8s.io/apiserver/pkg/util/openapi"
	aggregation "k8s.io/kube-aggregator/pkg/apiserver/scheme"
	"k8s.io/kube-openapi/pkg/common"
	"k8s.io/kubernetes/pkg/api/legacyscheme"
	"k8s.io/utils/lru"
)

const (
	schemaV2 = "/openapi/v2"
	schemaV3 = "/openapi/v3"
	// maxDocuments bounds the recorded responses; the least recently used one is dropped.
	// There are about 30 documents in two media types, of 400 KB at most.
	maxDocuments = 64
)

// schemas serves the OpenAPI documents of the built-in resources. Upstream builds all
// of them at startup and keeps them parsed, which takes more than half of an idle API
// server's memory. Here a document is built on its first request and kept compressed.
type schemas struct {
	container *restful.Container
	v2        *common.Config
	v3        *common.OpenAPIV3Config
	index     *schemaIndex

	building  sync.Mutex // one build at a time, because each needs tens of megabytes
	documents *lru.Cache // *document by documentKey
}

func newSchemas() *schemas { return &schemas{documents: lru.New(maxDocuments)} }

// install registers the documents of server, which must not serve its own. args are the user's
// API server flags.
func (s *schemas) install(server *genericapiserver.GenericAPIServer, config *genericapiserver.Config, args []string) error {
	s.container, s.v2, s.v3 = server.Handler.GoRestfulContainer, config.OpenAPIConfig, config.OpenAPIV3Config
	index, err := newSchemaIndex(s.container.RegisteredWebServices(), args)
	if err != nil {
		return err
	}
	s.index = index
	m := server.Handler.NonGoRestfulMux
	m.Handle(schemaV2, http.HandlerFunc(serveEmptyV2))
	m.Handle(schemaV3, index)
	m.HandlePrefix(schemaV3+"/", http.HandlerFunc(s.serveV3))
	return nil
}

// forget drops the type definitions once all servers of the chain are prepared. Each
// build of a document then creates its own. The builders store a closure in their
// configuration that keeps a whole build alive, so later builds get a copy of it.
func (s *schemas) forget() { s.v3.Definitions, s.v3.GetOperationIDAndTagsFromRoute = nil, nil }

func (s *schemas) serveV3(w http.ResponseWriter, r *http.Request) {
	services := s.container.RegisteredWebServices()
	i := slices.IndexFunc(services, func(service *restful.WebService) bool { return r.URL.Path == schemaV3+service.RootPath() })
	if i < 0 {
		http.NotFound(w, r)
		return
	}
	key, ok := negotiate(w, r, "v3")
	if !ok {
		return
	}
	doc := s.documentV3(services[i], r, key)
	if doc.status == http.StatusOK {
		s.index.allowCaching(w, r)
	}
	doc.ServeHTTP(w, r)
}

func (s *schemas) documentV3(service *restful.WebService, r *http.Request, key documentKey) *document {
	if doc := s.recorded(key); doc != nil {
		return doc
	}
	s.building.Lock()
	defer s.building.Unlock()
	doc := s.recorded(key) // another request may have built it meanwhile
	if doc == nil {
		doc = record(s.buildV3(service), r, key.mediaType)
		s.remember(key, doc)
	}
	return doc
}

// recorded returns nil if there is no response for key.
func (s *schemas) recorded(key documentKey) *document {
	value, _ := s.documents.Get(key)
	doc, _ := value.(*document)
	return doc
}

// remember keeps a response, unless it is an error.
func (s *schemas) remember(key documentKey, doc *document) {
	if doc.status == http.StatusOK {
		s.documents.Add(key, doc)
	}
}

// buildV3 builds the document of a single group and version.
func (s *schemas) buildV3(service *restful.WebService) http.Handler {
	alone := restful.NewContainer()
	alone.Add(service)
	m := mux.NewPathRecorderMux("schema")
	routes.OpenAPI{V3Config: new(*s.v3)}.InstallV3(alone, m) // a copy: see forget
	return m
}

// useOwnTypes makes a server of the chain keep only the schemas of its own types, instead of those
// of all Kubernetes types.
func useOwnTypes(config *genericapiserver.Config, types common.GetOpenAPIDefinitions) {
	types = openapiutil.GetOpenAPIDefinitionsWithoutDisabledFeatures(types)
	namer := openapi.NewDefinitionNamer(legacyscheme.Scheme, apiextensions.Scheme, aggregation.Scheme)
	v2 := genericapiserver.DefaultOpenAPIConfig(types, namer)
	v3 := genericapiserver.DefaultOpenAPIV3Config(types, namer)
	v2.Info.Title, v3.Info.Title = "Kubernetes", "Kubernetes"
	config.OpenAPIConfig, config.OpenAPIV3Config = v2, v3
}
