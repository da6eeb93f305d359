package api

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"

	apiextensions "k8s.io/apiextensions-apiserver/pkg/apis/apiextensions"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/rest"
	apiregistration "k8s.io/kube-aggregator/pkg/apis/apiregistration"
	apiregistrationv1 "k8s.io/kube-aggregator/pkg/apis/apiregistration/v1"
	aggregation "k8s.io/kube-aggregator/pkg/apiserver/scheme"
	"k8s.io/kubernetes/cmd/kube-apiserver/app"
	"k8s.io/kubernetes/pkg/api/legacyscheme"
)

// leaderPoll is how often a blocked write checks whether this node has become the leader.
const leaderPoll = 200 * time.Millisecond

// errStopped is the error of a write that is still blocked when the server stops.
var errStopped = errors.New("the API server stopped before this node became the leader")

// leaderWrites is a filter in the API server's loopback client. Some controllers inside the API
// server need a single writer. They must still run on every node, because they share hooks with
// informers and discovery. The filter lets them write only on the leader.
//
// On a follower, a create or update blocks until the node becomes the leader. By then the previous
// leader has usually made the same write. The late write fails with a conflict, and the controller
// reads again. This avoids log noise and retry loops.
//
// A delete on a follower is answered with "not found" at once, because the controller may only be
// missing an object that has not been replicated yet. If the delete was right, the informers'
// resync triggers it again within a few minutes.
type leaderWrites struct {
	leads   func() bool
	stopped <-chan struct{} // closed when the server stops
}

// install adds the filter to all loopback clients that are created from config afterwards.
func (l *leaderWrites) install(config *app.Config) {
	loopback := rest.CopyConfig(config.KubeAPIs.ControlPlane.Generic.LoopbackClientConfig)
	loopback.Wrap(func(next http.RoundTripper) http.RoundTripper { return &leaderTransport{next: next, leaderWrites: l} })
	config.KubeAPIs.ControlPlane.Generic.LoopbackClientConfig = loopback
	config.ApiExtensions.GenericConfig.LoopbackClientConfig = loopback
	config.Aggregator.GenericConfig.LoopbackClientConfig = loopback
}

type leaderTransport struct {
	*leaderWrites
	next http.RoundTripper
}

// RoundTrip sends r, blocks it or rejects it.
func (t *leaderTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	write, err := leaderOnly(r)
	refused := err == nil && write && r.Method == http.MethodDelete && !t.leads()
	if err == nil && write && !refused {
		err = t.await(r.Context())
	}
	if err == nil && !refused {
		return t.next.RoundTrip(r)
	}
	if r.Body != nil {
		_ = r.Body.Close() // as a transport does
	}
	if err != nil {
		return nil, err
	}
	return gone(r), nil
}

// await blocks until this node leads.
func (l *leaderWrites) await(ctx context.Context) error {
	if l.leads() {
		return nil
	}
	tick := time.NewTicker(leaderPoll)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-l.stopped:
			return errStopped
		case <-tick.C:
			if l.leads() {
				return nil
			}
		}
	}
}

// gone answers a delete with "not found".
func gone(r *http.Request) *http.Response {
	const status = `{"kind":"Status","apiVersion":"v1","metadata":{},"status":"Failure","reason":"NotFound","code":404,` +
		`"message":"only the leader deletes objects of this kind, and this node is not the leader"}`
	return &http.Response{
		Status: "404 Not Found", StatusCode: http.StatusNotFound, Proto: r.Proto, ProtoMajor: r.ProtoMajor, ProtoMinor: r.ProtoMinor,
		Header: http.Header{"Content-Type": {"application/json"}}, Body: io.NopCloser(strings.NewReader(status)),
		ContentLength: int64(len(status)), Request: r,
	}
}

// leaderOnly reports whether r is a write that only the leader may make.
func leaderOnly(r *http.Request) (bool, error) {
	switch r.Method {
	case http.MethodPost, http.MethodPut, http.MethodPatch, http.MethodDelete:
	default:
		return false, nil
	}
	group, rest, ok := strings.Cut(strings.TrimPrefix(r.URL.Path, "/apis/"), "/")
	if !ok {
		return false, nil
	}
	_, rest, _ = strings.Cut(rest, "/") // the version
	resource, name, _ := strings.Cut(rest, "/")
	switch {
	case group == apiextensions.GroupName && resource == "customresourcedefinitions":
		return true, nil // conditions, names and the finalizer
	case group == apiregistration.GroupName && resource == "apiservices":
		return leaderOnlyService(r, name)
	}
	return false, nil
}

// leaderOnlyService reports whether r writes the APIService of a custom resource or an aggregated
// server. Every node creates the built-in APIServices and marks them as available.
func leaderOnlyService(r *http.Request, path string) (bool, error) {
	name, _, _ := strings.Cut(path, "/")
	if name == "" {
		var err error
		if name, err = serviceName(r); err != nil {
			return false, err
		}
	}
	version, group, _ := strings.Cut(name, ".")
	gv := schema.GroupVersion{Group: group, Version: version}
	ours := legacyscheme.Scheme.IsVersionRegistered(gv) || group == apiextensions.GroupName || group == apiregistration.GroupName
	return !ours, nil
}

// serviceName reads the name of an APIService out of a copy of r's body.
func serviceName(r *http.Request) (string, error) {
	if r.GetBody == nil {
		return "", errors.New("read APIService to be written: there is no copy of it")
	}
	body, err := r.GetBody()
	if err != nil {
		return "", fmt.Errorf("read APIService to be written: %w", err)
	}
	data, err := io.ReadAll(body)
	if err = errors.Join(err, body.Close()); err != nil {
		return "", fmt.Errorf("read APIService to be written: %w", err)
	}
	var service apiregistrationv1.APIService
	if _, _, err := aggregation.Codecs.UniversalDeserializer().Decode(data, nil, &service); err != nil {
		return "", fmt.Errorf("read APIService to be written: %w", err)
	}
	return service.Name, nil
}
