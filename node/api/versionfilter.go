package api

import (
	"context"
	"fmt"
	"net/http"
	"net/url"
	"sync/atomic"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apiserver/pkg/endpoints/handlers/responsewriters"
	"k8s.io/apiserver/pkg/endpoints/request"
	genericapiserver "k8s.io/apiserver/pkg/server"
	aggregator "k8s.io/kube-aggregator/pkg/apiserver"
	aggregation "k8s.io/kube-aggregator/pkg/client/listers/apiregistration/v1"
	"k8s.io/kubernetes/pkg/api/legacyscheme"

	"github.com/mootkube/moot/gossip/crdt"
)

// catchUpWithin limits how long a request waits for this node to catch up with another node's
// resource version. Upstream waits equally long for a future resource version.
const catchUpWithin = 3 * time.Second

// versionFilter checks resource versions in front of all resources. A foreign resource version is one
// that is not from this node's history. Upstream would resolve it to the wrong state, or wait for
// it forever. The filter answers such a request as expired, which every client can recover from, or
// serves the newest state where the request allows that.
//
// It runs after authentication and authorization, so it reveals nothing to other callers. Resource
// versions in request bodies need no filter: they differ from the object's version and cause a
// conflict.
type versionFilter struct {
	newest  func() crdt.Revision
	holds   func(revision int64) (holds, shared bool) // nil if members share no history
	catchUp func(context.Context, crdt.Revision)
	// services lists the groups that aggregated API servers serve. It is set after the server is
	// built.
	services atomic.Pointer[aggregation.APIServiceLister]
}

// install adds the filter to head, the first server in the delegation chain.
func (g *versionFilter) install(head *genericapiserver.Config) {
	around := head.BuildHandlerChainFunc
	head.BuildHandlerChainFunc = func(resources http.Handler, c *genericapiserver.Config) http.Handler {
		return around(g.before(resources), c)
	}
}

func (g *versionFilter) learnServices(server *aggregator.APIAggregator) {
	lister := server.APIRegistrationInformers.Apiregistration().V1().APIServices().Lister()
	g.services.Store(&lister)
}

func (g *versionFilter) before(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		info, ok := request.RequestInfoFrom(r.Context())
		if r.URL.RawQuery == "" || !ok || !takesResourceVersion(info) || g.isAggregated(info) {
			next.ServeHTTP(w, r)
			return
		}
		query := r.URL.Query()
		found := decideVersion(info.Verb, query, g.foreign())
		switch found.action {
		case expiredList, expiredToken:
			gv := schema.GroupVersion{Group: info.APIGroup, Version: info.APIVersion}
			responsewriters.ErrorNegotiated(found.expired(), legacyscheme.Codecs, gv, w, r)
			return
		case expiredWatch:
			// A watch must end with an error event in the client's encoding, or some of upstream's
			// clients retry forever. Ask for an expired version, so that the API server writes that
			// event.
			query.Set("resourceVersion", ancient)
			r = withQuery(r, query)
		case serveNewest:
			g.wait(r.Context(), found.revision)
			query.Del("resourceVersion")
			if info.Verb != "watch" { // a watch needs it to get the initial events
				query.Del("resourceVersionMatch")
			}
			r = withQuery(r, query)
		case passThrough:
		}
		next.ServeHTTP(w, r)
	})
}

// foreign returns the test for resource versions that are not from this node's current history.
func (g *versionFilter) foreign() foreign {
	if g.holds != nil {
		if _, shared := g.holds(0); shared {
			return func(r crdt.Revision) bool {
				holds, _ := g.holds(int64(r))
				return !holds
			}
		}
	}
	return after(g.newest())
}

// wait gives this node time to catch up with the other node, so that the client does not see older
// data. During a partition it times out.
func (g *versionFilter) wait(ctx context.Context, to crdt.Revision) {
	if g.catchUp == nil || to.Node() == g.newest().Node() {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, catchUpWithin)
	defer cancel()
	g.catchUp(ctx, to)
}

// takesResourceVersion reports whether the request's query may contain a resource version. The
// queries of requests that are proxied to pods, nodes and Services are not inspected.
func takesResourceVersion(info *request.RequestInfo) bool {
	if !info.IsResourceRequest {
		return false
	}
	switch info.Verb {
	case "list", "watch", "deletecollection":
		return true
	case "get":
		switch info.Subresource {
		case "proxy", "log", "exec", "attach", "portforward":
			return false
		}
		return true
	}
	return false
}

// isAggregated reports whether an aggregated API server serves the request's group.
func (g *versionFilter) isAggregated(info *request.RequestInfo) bool {
	services := g.services.Load()
	if services == nil || info.APIGroup == "" {
		return false
	}
	service, err := (*services).Get(info.APIVersion + "." + info.APIGroup)
	return err == nil && service.Spec.Service != nil
}

func (p versionDecision) expired() error {
	at := fmt.Sprintf("the resource version %d is from the history of node %d, not of this node", p.revision, p.revision.Node())
	if p.action == expiredList {
		return apierrors.NewResourceExpired(at + ": list without it")
	}
	err := apierrors.NewResourceExpired(at + ": list again without the continue token, or continue with the token in this " +
		"response, which may skip or repeat objects that differ between the two nodes")
	err.ErrStatus.Continue = p.token
	return err
}

// withQuery returns a shallow copy of r with another query.
func withQuery(r *http.Request, query url.Values) *http.Request {
	changed, address := *r, *r.URL
	address.RawQuery = query.Encode()
	changed.URL = &address
	return &changed
}
