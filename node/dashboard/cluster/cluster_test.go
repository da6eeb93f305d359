package cluster

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"k8s.io/client-go/rest"

	"github.com/mootkube/moot/node/dashboard"
)

// fakeAPI imitates an API server.
type fakeAPI struct {
	mu    sync.Mutex
	paths map[string]answer
}

type answer struct {
	code int
	body string
}

func (f *fakeAPI) set(path string, code int, body string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.paths[path] = answer{code, body}
}

func (f *fakeAPI) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	f.mu.Lock()
	a, ok := f.paths[r.URL.Path]
	f.mu.Unlock()
	if !ok {
		a = answer{http.StatusNotFound, `{"kind":"Status","apiVersion":"v1","status":"Failure","reason":"NotFound","code":404}`}
	}
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(a.code)
	fmt.Fprint(w, a.body)
}

func forbid(what string) (code int, body string) {
	return http.StatusForbidden, fmt.Sprintf(`{"kind":"Status","apiVersion":"v1","status":"Failure","reason":"Forbidden","code":403,"message":%q}`,
		`User "jane" cannot `+what)
}

// podTable returns the response to a table request. Each row has name, node, ready, status and
// owner.
func podTable(rows ...[5]string) string {
	t := map[string]any{"kind": "Table", "apiVersion": "meta.k8s.io/v1", "columnDefinitions": []map[string]string{
		{"name": "Name"}, {"name": "Ready"}, {"name": "Status"}, {"name": "Restarts"}, {"name": "Age"}, {"name": "IP"}, {"name": "Node"},
	}}
	list := []any{}
	for _, r := range rows {
		list = append(list, map[string]any{
			"cells": []any{r[0], r[2], r[3], 0, "1m", "10.42.0.2", r[1]},
			"object": map[string]any{"kind": "PartialObjectMetadata", "apiVersion": "meta.k8s.io/v1", "metadata": map[string]any{
				"name": r[0], "namespace": "default", "ownerReferences": []any{map[string]string{"kind": r[4]}},
			}},
		})
	}
	t["rows"] = list
	text, err := json.Marshal(t)
	if err != nil {
		panic(err)
	}
	return string(text)
}

func newAPI() *fakeAPI {
	return &fakeAPI{paths: map[string]answer{
		statusPath: {200, `{"node":"n1","leader":"n1","members":[
			{"name":"n2","addr":"192.0.2.2:7443","api":"192.0.2.2:6443","state":"alive","version":"0.1","ahead":3},
			{"name":"n1","addr":"192.0.2.1:7443","api":"192.0.2.1:6443","state":"alive","version":"0.1","self":true},
			{"name":"n3","addr":"192.0.2.3:7443","state":"dead","version":"0.1"},
			{"name":"n4","api":"192.0.2.4:6443","state":"left"}]}`},
		"/api/v1/nodes": {200, `{"items":[]}`}, "/api/v1/events": {200, `{"items":[]}`},
		conflictsPath: {200, `[{"key":"/registry/configmaps/default/c","path":".data[\"a\"]","lost":"one","lostAt":"2026-01-01T00:00:00Z"}]`},
		"/api/v1/pods": {200, podTable(
			[5]string{"web-1", "n1", "1/1", "Running", "ReplicaSet"}, [5]string{"web-2", "n2", "0/1", "CrashLoopBackOff", "ReplicaSet"},
			[5]string{"web-3", "n3", "1/1", "Running", "ReplicaSet"}, [5]string{"log-1", "n1", "1/1", "Running", "DaemonSet"},
			[5]string{"job-1", "n1", "0/1", "Completed", "Job"}, [5]string{"new", "<none>", "0/1", "Pending", "ReplicaSet"})},
		"/api/v1/services": {200, `{"kind":"Table","apiVersion":"meta.k8s.io/v1","columnDefinitions":[
			{"name":"Name"},{"name":"Type"},{"name":"Cluster-IP"},{"name":"External-IP"},{"name":"Port(s)"}],"rows":[{
			"cells":["web","ClusterIP","10.43.0.7","<none>","80/TCP"],"object":{"metadata":{"name":"web","namespace":"default"}}}]}`},
		"/apis/discovery.k8s.io/v1/endpointslices": {200, `{"items":[
			{"metadata":{"namespace":"default","labels":{"kubernetes.io/service-name":"web"}},"endpoints":[{"addresses":["10.42.0.2"],"targetRef":{"kind":"Pod","name":"a"}},{"addresses":["10.42.0.3"],"conditions":{"ready":false}}]},
			{"metadata":{"namespace":"default","labels":{"kubernetes.io/service-name":"web"}},"endpoints":[{"addresses":["fd00::2"],"targetRef":{"kind":"Pod","name":"a"}},{"addresses":["10.42.0.4"],"conditions":{"ready":true}}]}]}`},
	}}
}

func begin(t *testing.T, api http.Handler) (dashboard.Record, error) {
	t.Helper()
	server := httptest.NewServer(api)
	t.Cleanup(server.Close)
	return newWatcher(t, &rest.Config{Host: server.URL}).Begin(t.Context(), "a cluster")
}

func newWatcher(t *testing.T, config *rest.Config) *Watcher {
	t.Helper()
	w, err := New(config, "dev")
	if err != nil {
		t.Fatal(err)
	}
	return w
}

func TestPoll(t *testing.T) {
	r, err := begin(t, newAPI())
	if err != nil {
		t.Fatal(err)
	}
	want := []dashboard.Node{
		{Name: "n1", State: dashboard.On, Leads: true, Side: 1, Pods: 2},
		{Name: "n2", State: dashboard.On, Side: 1, Behind: 3},
		{Name: "n3", State: dashboard.Off, Side: 1},
	}
	if !slices.Equal(r.Moments[0].Nodes, want) {
		t.Errorf("nodes are %+v, want %+v", r.Moments[0].Nodes, want)
	}
	o := r.Objects
	if len(o.Pods) != 6 || o.Pods[0].Name != "web-2" || o.Pods[1].Name != "new" || o.Pods[1].Node != "none" {
		t.Errorf("pods are %+v, want non-running pods first", o.Pods)
	}
	if want := (dashboard.Service{Namespace: "default", Name: "web", Type: "ClusterIP", Address: "10.43.0.7", Ports: "80/TCP", Endpoints: 2}); o.Services[0] != want {
		t.Errorf("service is %+v, want %+v", o.Services[0], want)
	}
	if len(o.Conflicts) != 1 || o.Conflicts[0].Object != "configmaps/default/c" || o.Conflicts[0].Kept != "(removed)" {
		t.Errorf("conflicts are %+v", o.Conflicts)
	}
	if len(o.Members) != 4 || o.Members[0].Replication != "lacks 3 changes" || len(o.Omitted) != 0 {
		t.Errorf("members are %+v, omitted is %q", o.Members, o.Omitted)
	}
}

// The page shows what is available if the user lacks some permissions or the member lacks Moot's
// own paths.
func TestPartialAccess(t *testing.T) {
	api := newAPI()
	delete(api.paths, statusPath)
	for path, what := range map[string]string{conflictsPath: `get path "/moot/conflicts"`, "/api/v1/pods": `list resource "pods"`} {
		code, body := forbid(what)
		api.set(path, code, body)
	}
	api.set("/api/v1/nodes", 200, `{"items":[
		{"metadata":{"name":"n1"},"status":{"conditions":[{"type":"Ready","status":"True"}],"addresses":[{"type":"InternalIP","address":"192.0.2.1"}]}},
		{"metadata":{"name":"n2"},"status":{"conditions":[{"type":"Ready","status":"Unknown"}]}}]}`)
	r, err := begin(t, api)
	if err != nil {
		t.Fatal(err)
	}
	want := []dashboard.Node{
		{Name: "n1", State: dashboard.On, Side: 1, PodsUnknown: true}, {Name: "n2", State: dashboard.Off, Side: 1, PodsUnknown: true},
	}
	if !slices.Equal(r.Moments[0].Nodes, want) {
		t.Errorf("nodes are %+v, want %+v", r.Moments[0].Nodes, want)
	}
	omitted := strings.Join(r.Objects.Omitted, "\n")
	for _, part := range []string{`cannot list resource "pods"`, `cannot get path "/moot/conflicts"`, "Leader and replication: the server that answers does not tell it"} {
		if !strings.Contains(omitted, part) {
			t.Errorf("the page does not mention %q: %s", part, omitted)
		}
	}
	if len(r.Objects.Services) != 1 || r.Objects.Pods != nil || r.Objects.Conflicts != nil || len(r.Objects.Members) != 2 {
		t.Errorf("want Services and members only, got %+v", r.Objects)
	}
}

// A user who is limited to one namespace sees its contents.
func TestOneNamespace(t *testing.T) {
	api := newAPI()
	pods := api.paths["/api/v1/pods"].body
	for _, path := range []string{statusPath, conflictsPath, "/api/v1/nodes", "/api/v1/events", "/api/v1/pods", "/api/v1/services", "/apis/discovery.k8s.io/v1/endpointslices"} {
		code, body := forbid("see " + path)
		api.set(path, code, body)
	}
	if _, err := begin(t, api); err == nil || !strings.Contains(err.Error(), "an administrator can grant it") {
		t.Errorf("without any permissions: %v", err)
	}
	api.set("/api/v1/namespaces/dev/pods", 200, pods)
	r, err := begin(t, api)
	if err != nil {
		t.Fatal(err)
	}
	if o := r.Objects; len(o.Pods) != 6 || o.Services != nil || o.Members != nil {
		t.Errorf("want pods only, got %+v", o)
	}
	if omitted := strings.Join(r.Objects.Omitted, "\n"); !strings.Contains(omitted, "Pods: only those of one namespace are shown, dev: ") {
		t.Errorf("the page does not report that pods are missing: %s", omitted)
	}
}

func TestMembersAreLearned(t *testing.T) {
	server := httptest.NewServer(newAPI())
	defer server.Close()
	w := newWatcher(t, &rest.Config{Host: server.URL})
	var got []netip.AddrPort
	w.Learn = func(servers []netip.AddrPort) { got = servers }
	if _, err := w.Begin(t.Context(), ""); err != nil {
		t.Fatal(err)
	}
	want := []netip.AddrPort{netip.MustParseAddrPort("192.0.2.2:6443"), netip.MustParseAddrPort("192.0.2.1:6443")}
	if !slices.Equal(got, want) {
		t.Errorf("servers are %v, want the addresses of current members, %v", got, want)
	}
	before := w.reader
	if err := w.Switch(t.Context(), &rest.Config{Host: server.URL + "/absent"}); err == nil || w.reader != before {
		t.Errorf("switched to an unusable configuration: %v", err)
	}
	if err := w.Switch(t.Context(), &rest.Config{Host: server.URL}); err != nil || w.reader == before {
		t.Errorf("did not switch to a valid configuration: %v", err)
	}
}

func TestNothingToShow(t *testing.T) {
	for name, test := range map[string]struct {
		code int
		body string
		want string
	}{
		"no credentials": {401, `{"kind":"Status","status":"Failure","reason":"Unauthorized","code":401,"message":"Unauthorized"}`, "have expired"},
		"no rights":      {403, `{"kind":"Status","status":"Failure","reason":"Forbidden","code":403,"message":"cannot list"}`, "an administrator can grant it"},
		"another server": {200, `<html>hello`, "not that of a Kubernetes API"},
	} {
		t.Run(name, func(t *testing.T) {
			_, err := begin(t, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
				w.Header().Set("Content-Type", "application/json")
				w.WriteHeader(test.code)
				fmt.Fprint(w, test.body)
			}))
			if err == nil || !strings.Contains(err.Error(), test.want) {
				t.Errorf("error is %v, want one with %q", err, test.want)
			}
		})
	}
	server := httptest.NewServer(nil)
	server.Close()
	if _, err := newWatcher(t, &rest.Config{Host: server.URL}).Begin(t.Context(), ""); err == nil || !strings.Contains(err.Error(), "--kubeconfig") {
		t.Errorf("without a server: %v", err)
	}
}

// transport passes requests to a handler without a network, so that time can be simulated.
type transport struct {
	api    http.Handler
	down   atomic.Bool
	silent atomic.Bool // requests hang until the client reconnects
}

func (tr *transport) RoundTrip(r *http.Request) (*http.Response, error) {
	if tr.silent.Load() {
		<-r.Context().Done()
		return nil, r.Context().Err()
	}
	if tr.down.Load() {
		return nil, errors.New("connection refused")
	}
	w := httptest.NewRecorder()
	tr.api.ServeHTTP(w, r)
	return w.Result(), nil
}

func (tr *transport) CloseIdleConnections() { tr.silent.Store(false) }

// The page records these events: a node dies, its pods move, the leader changes, the API is
// unresponsive for a while, and the node returns.
func TestHistory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		api := newAPI()
		state := func(n1, leader string, pods ...[5]string) {
			api.set(statusPath, 200, fmt.Sprintf(`{"leader":%q,"members":[{"name":"n1","state":%q},{"name":"n2","state":"alive","self":true}]}`, leader, n1))
			api.set("/api/v1/pods", 200, podTable(pods...))
		}
		web1, web2 := [5]string{"web-1", "n1", "1/1", "Running", "ReplicaSet"}, [5]string{"web-2", "n2", "1/1", "Running", "ReplicaSet"}
		log1 := [5]string{"log-1", "n1", "1/1", "Running", "DaemonSet"}
		state("alive", "n1", web1, web2, log1)
		tr := &transport{api: api}
		w := newWatcher(t, &rest.Config{Host: "http://cluster", Transport: tr})
		r, err := w.Begin(t.Context(), "")
		if err != nil {
			t.Fatal(err)
		}
		page := dashboard.New(r)
		done := make(chan struct{})
		ctx, cancel := context.WithCancel(t.Context())
		go func() {
			defer close(done)
			w.Run(ctx, page)
		}()
		pass := func(d time.Duration) {
			<-time.After(d) // simulated
			synctest.Wait()
		}
		pass(1500 * time.Millisecond)
		state("suspect", "n2", web1, web2, log1)
		pass(time.Second)
		state("dead", "n2", web1, web2, log1)
		pass(4 * time.Second)
		state("dead", "n2", web1, web2, log1, [5]string{"web-3", "n2", "1/1", "Running", "ReplicaSet"})
		pass(time.Second)
		tr.down.Store(true)
		pass(5 * time.Second)
		if problem := page.Record().Problem; !strings.Contains(problem, "connection refused") {
			t.Errorf("the page does not report the unresponsive API: %q", problem)
		}
		tr.down.Store(false)
		state("alive", "n2", web2)
		pass(time.Second)
		cancel()
		<-done
		r = page.Record()
		var got []string
		for _, e := range r.Events {
			got = append(got, fmt.Sprintf("%.0f %s %s %v", e.At, e.Kind, e.Text, e.Recoveries))
		}
		want := []string{
			"2 leader n2 leads []", "3 fault n1 is dead [{as many pods are ready as before 4}]",
			"8 fault no API server answers this page [{the API answers 5}]", "13 repair n1 is back []",
		}
		if !slices.Equal(got, want) {
			t.Errorf("events are\n%s\nwant\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
		}
		if r.Problem != "" || r.Moments[9].Nodes[0].State != dashboard.Unknown || len(r.Moments) != 14 {
			t.Errorf("problem %q, %d moments, tenth moment %+v", r.Problem, len(r.Moments), r.Moments[9])
		}
	})
}

// An unresponsive member causes a delay of a few seconds, but the connection to the cluster
// survives.
func TestSilentMember(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tr := &transport{api: newAPI()}
		tr.silent.Store(true)
		began := time.Now()
		if _, err := newWatcher(t, &rest.Config{Host: "http://cluster", Transport: tr}).Begin(t.Context(), ""); err != nil {
			t.Error(err)
		}
		if took := time.Since(began); took != aliveWithin {
			t.Errorf("it took %s, want %s", took, aliveWithin)
		}
	})
}

// Only changes that are at least a second old count as lag.
func TestRecentChangesAreNotLag(t *testing.T) {
	s := status{Vector: map[string]uint64{"a": 20, "b": 7, "c": 3}, Members: []member{{Ahead: 5}, {Ahead: 9}, {Ahead: 100}}}
	s.discount(map[string]uint64{"a": 14, "b": 7, "d": 9})
	if got := []uint64{s.Members[0].Ahead, s.Members[1].Ahead, s.Members[2].Ahead}; !slices.Equal(got, []uint64{0, 0, 91}) {
		t.Errorf("members lag by %d, want 0, 0 and 91", got)
	}
}

// Pods that never come back, since they were deleted meanwhile, do not hide later recoveries.
func TestLaterFaults(t *testing.T) {
	var h history
	var r dashboard.Record
	snapshot := func(at float64, n1 dashboard.State, movable int) {
		h.note(&r, at, []dashboard.Node{{Name: "n1", State: n1}}, movable)
	}
	snapshot(1, dashboard.On, 9)
	snapshot(2, dashboard.Off, 5)
	snapshot(3, dashboard.On, 6)
	snapshot(4+longestRecovery, dashboard.On, 6)
	snapshot(5+longestRecovery, dashboard.Off, 2)
	snapshot(9+longestRecovery, dashboard.Off, 6)
	last := r.Events[len(r.Events)-1]
	if len(r.Events) != 3 || len(r.Events[0].Recoveries) != 0 || len(last.Recoveries) != 1 || last.Recoveries[0].Seconds != 4 {
		t.Errorf("events are %+v", r.Events)
	}
}
