package api

import (
	"encoding/base64"
	"encoding/json"
	"math"
	"net/url"
	"strconv"

	metainternal "k8s.io/apimachinery/pkg/apis/meta/internalversion"
	metascheme "k8s.io/apimachinery/pkg/apis/meta/internalversion/scheme"
	metavalidation "k8s.io/apimachinery/pkg/apis/meta/internalversion/validation"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/mootkube/moot/gossip/crdt"
)

// action is what the filter does with a request.
type action int

const (
	// passThrough: the resource version is local or absent, or the request is invalid and the API
	// server will reject it.
	passThrough action = iota
	// serveNewest: the request accepts any state that is new enough.
	serveNewest
	// expiredList: the list needs exactly that version, which this node does not have.
	expiredList
	// expiredToken: likewise for the next page of a list. The client may continue from the newest
	// state.
	expiredToken
	// expiredWatch: this node cannot tell what has changed since that version.
	expiredWatch
)

// ancient is a resource version that no watch can start from, on any node.
const ancient = "1"

// versionDecision is the result of [decideVersion].
type versionDecision struct {
	action   action
	revision crdt.Revision // the foreign revision
	token    string        // for expiredToken: a token that continues in the newest state
}

// foreign reports whether a resource version is not from this node's history.
type foreign func(crdt.Revision) bool

// after returns the test for a node with a separate history that ends at newest. A version is
// foreign if another node issued it, or if this node did before it lost its state.
func after(newest crdt.Revision) foreign {
	return func(r crdt.Revision) bool { return r.Node() != newest.Node() || r > newest }
}

// decideVersion decides how to handle a request, following the API's resource version semantics.
// verb is get, list, watch or deletecollection.
//
// See https://kubernetes.io/docs/reference/using-api/api-concepts/#resource-versions.
func decideVersion(verb string, query url.Values, is foreign) versionDecision {
	if verb == "get" {
		if r, ok := foreignVersion(query.Get("resourceVersion"), is); ok {
			return versionDecision{action: serveNewest, revision: r}
		}
		return versionDecision{}
	}
	var options metainternal.ListOptions
	if err := metascheme.ParameterCodec.DecodeParameters(query, metav1.SchemeGroupVersion, &options); err != nil {
		return versionDecision{}
	}
	if len(metavalidation.ValidateListOptions(&options, true)) > 0 {
		return versionDecision{}
	}
	r, isForeign := foreignVersion(options.ResourceVersion, is)
	switch {
	case verb == "watch" && !isForeign:
		return versionDecision{}
	case verb == "watch" && options.SendInitialEvents != nil && *options.SendInitialEvents:
		return versionDecision{action: serveNewest, revision: r}
	case verb == "watch":
		return versionDecision{action: expiredWatch, revision: r}
	case options.Continue != "":
		return decideToken(&options, is)
	case !isForeign:
		return versionDecision{}
	case options.ResourceVersionMatch == metav1.ResourceVersionMatchExact,
		options.ResourceVersionMatch == "" && options.Limit > 0: // old clients mean Exact by this
		return versionDecision{action: expiredList, revision: r}
	default:
		return versionDecision{action: serveNewest, revision: r}
	}
}

// foreignVersion parses version, and reports whether it is valid and foreign.
func foreignVersion(version string, is foreign) (crdt.Revision, bool) {
	n, err := strconv.ParseUint(version, 10, 64)
	if err != nil || n == 0 {
		return 0, false // 0 means any version
	}
	r := crdt.Revision(min(n, math.MaxInt64))
	return r, is(r)
}

// continueToken is the content of a paginated list's continue token. Upstream promises not to
// change it.
type continueToken struct {
	APIVersion      string `json:"v"`
	ResourceVersion int64  `json:"rv"`
	StartKey        string `json:"start"`
}

// newestState in a token means: continue from the newest state.
const newestState = -1

func decideToken(options *metainternal.ListOptions, is foreign) versionDecision {
	if options.ResourceVersion != "" && options.ResourceVersion != "0" {
		return versionDecision{} // not valid
	}
	var token continueToken
	data, err := base64.RawURLEncoding.DecodeString(options.Continue)
	if err != nil || json.Unmarshal(data, &token) != nil {
		return versionDecision{}
	}
	r := crdt.Revision(token.ResourceVersion)
	if r <= 0 || token.APIVersion != "meta.k8s.io/v1" || token.StartKey == "" || !is(r) {
		return versionDecision{}
	}
	token.ResourceVersion = newestState
	data, err = json.Marshal(token)
	if err != nil {
		return versionDecision{}
	}
	return versionDecision{action: expiredToken, revision: r, token: base64.RawURLEncoding.EncodeToString(data)}
}
