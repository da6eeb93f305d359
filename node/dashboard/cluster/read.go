package cluster

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	utilnet "k8s.io/apimachinery/pkg/util/net"
	"k8s.io/client-go/kubernetes/scheme"
	"k8s.io/client-go/rest"

	"github.com/mootkube/moot/node/dashboard"
	"github.com/mootkube/moot/node/health"
)

// Moot's own API paths; see node/control/api.go.
const (
	statusPath    = "/moot/status"
	conflictsPath = "/moot/conflicts"
)

const (
	// aliveWithin is the short timeout of the first status request. After it, another member is
	// tried.
	aliveWithin = 3 * time.Second
	// answerWithin is the timeout of all other requests.
	answerWithin = 15 * time.Second
)

// status is the part of a member's status that the page shows.
type status struct {
	Node       string             `json:"node"`
	Conditions []health.Condition `json:"conditions"`
	Leader     string             `json:"leader"`
	Members    []member           `json:"members"`
	Vector     map[string]uint64  `json:"vector"` // version vector: number of changes by origin
}

type member struct {
	Name    string         `json:"name"`
	Addr    string         `json:"addr"`
	API     netip.AddrPort `json:"api"`
	State   string         `json:"state"`
	Version string         `json:"version"`
	Self    bool           `json:"self"`
	Behind  uint64         `json:"behind"` // changes that it has and the polled member lacks
	Ahead   uint64         `json:"ahead"`  // the opposite
	Differs bool           `json:"differs"`
}

// conflict is a value that lost in a merge.
type conflict struct {
	Key    string          `json:"key"`
	Path   string          `json:"path"`
	Lost   json.RawMessage `json:"lost"`
	Kept   json.RawMessage `json:"kept"`
	LostAt time.Time       `json:"lostAt"`
}

// snapshot is the result of one poll. Lists that could not be read are nil.
type snapshot struct {
	status    *status       // nil if the member does not serve it
	nodes     []corev1.Node // for their taints, and instead of a missing status
	pods      []pod
	allPods   bool // false if only one namespace was readable
	services  []service
	endpoints map[string]int // ready endpoints, by namespace/name of the Service
	conflicts []conflict
	events    []corev1.Event             // of Moot itself, and all warnings; the newest first
	usage     map[string]dashboard.Usage // by node
	omitted   []string                   // what could not be read, and why
}

type pod struct {
	uid                           types.UID
	namespace, name, node, status string
	note                          string // see noteOf
	ready                         bool
	stays                         bool // bound to its node: a DaemonSet or static pod
}

type service struct {
	namespace, name, kind, address, ports string
}

// reader asks the API.
type reader struct {
	client    *rest.RESTClient
	namespace string // fallback for a user who may not list all namespaces
	reactions reactions
	usage     usage
}

func newReader(config *rest.Config, namespace string) (*reader, error) {
	config = rest.CopyConfig(config)
	config.QPS = -1 // it sends only a few requests a second
	config.NegotiatedSerializer = scheme.Codecs.WithoutConversion()
	client, err := rest.UnversionedRESTClientFor(config)
	if err != nil {
		return nil, fmt.Errorf("use kubeconfig: %w", err)
	}
	return &reader{client: client, namespace: namespace}, nil
}

// read polls the cluster. If the server does not answer, it retries once on new connections, which
// may reach another member. It fails if a request gets no answer at all, or if the user may read
// nothing. Other failures are listed in snapshot.omitted.
func (r *reader) read(ctx context.Context) (*snapshot, error) {
	l, err := r.readOnce(ctx, aliveWithin)
	if err == nil || isAnswer(err) || ctx.Err() != nil {
		return l, err
	}
	utilnet.CloseIdleConnectionsFor(r.client.Client.Transport)
	return r.readOnce(ctx, answerWithin)
}

type query struct {
	what string
	ask  func(context.Context, *snapshot) error // each query writes different fields
}

func (r *reader) readOnce(ctx context.Context, aliveWithin time.Duration) (*snapshot, error) {
	l := &snapshot{}
	queries := []query{
		{"Leader and replication", r.readStatus}, {"Conflicts", r.readConflicts},
		{"Pods", r.readPods}, {"Services", r.readServices}, {"Endpoints of Services", r.readEndpoints},
		{"Nodes", r.readNodes}, {"Events", r.readReactions},
		{"Use of CPU, memory and disk", r.readUsage},
	}
	alive, cancel := context.WithTimeout(ctx, aliveWithin)
	defer cancel()
	statusErr := r.readStatus(alive, l)
	if statusErr != nil && !isAnswer(statusErr) {
		return nil, statusErr
	}
	ctx, cancel = context.WithTimeout(ctx, answerWithin)
	defer cancel()
	errs := make([]error, len(queries))
	errs[0] = statusErr
	var group sync.WaitGroup
	for i, q := range queries[1 : len(queries)-1] {
		group.Go(func() { errs[i+1] = q.ask(ctx, l) })
	}
	group.Wait()
	if len(l.nodes) == 0 { // the last query needs them
		return l, l.omit(queries, errs[:len(errs)-1])
	}
	errs[len(errs)-1] = r.readUsage(ctx, l)
	return l, l.omit(queries, errs)
}

// omit records the failed queries. It returns an error if all failed, or if one got no answer.
func (l *snapshot) omit(queries []query, errs []error) error {
	var refused error
	answered := false
	for i, err := range errs {
		switch {
		case err == nil:
			answered = true
			continue
		case errors.Is(err, errOneNamespace):
			answered = true
		case isAnswer(err):
			refused = err
		default:
			return err
		}
		l.omitted = append(l.omitted, queries[i].what+": "+explain(err))
	}
	if !answered {
		return refused
	}
	slices.Sort(l.omitted)
	return nil
}

var (
	// errMalformed means that a response cannot be decoded.
	errMalformed = errors.New("the answer is not that of a Kubernetes API")
	// errOneNamespace means that a list covers only one namespace.
	errOneNamespace = errors.New("only those of one namespace are shown")
)

// isAnswer reports whether err came in a response, as opposed to a server that does not answer.
func isAnswer(err error) bool {
	var status apierrors.APIStatus
	return errors.As(err, &status) || errors.Is(err, errMalformed)
}

func explain(err error) string {
	switch {
	case apierrors.IsForbidden(err):
		return err.Error() + ". An administrator can grant it."
	case apierrors.IsNotFound(err):
		return "the server that answers does not tell it: it runs an older version of Moot, or another Kubernetes."
	}
	return err.Error()
}

// get decodes what is at a path. selector is a field selector, or empty.
func (r *reader) get(ctx context.Context, path, selector, accept string, into any) error {
	request := r.client.Get().AbsPath(path)
	if selector != "" {
		request.Param("fieldSelector", selector)
	}
	if strings.HasPrefix(path, "/api") {
		request.Param("resourceVersion", "0") // from the server's memory, which costs little
	}
	result := request.SetHeader("Accept", accept+"application/json").Do(ctx)
	if err := result.Error(); err != nil { // includes the server's message, which Raw omits
		return err
	}
	text, err := result.Raw()
	if err != nil {
		return err
	}
	if err := json.Unmarshal(text, into); err != nil {
		return fmt.Errorf("%s: %w: %w", path, errMalformed, err)
	}
	return nil
}

// list gets a resource's objects in all namespaces. If that is forbidden, it gets those of one
// namespace and returns errOneNamespace with them.
func (r *reader) list(ctx context.Context, group, resource, selector, accept string, into any) error {
	err := r.get(ctx, group+"/"+resource, selector, accept, into)
	if !apierrors.IsForbidden(err) || r.namespace == "" {
		return err
	}
	if r.get(ctx, group+"/namespaces/"+r.namespace+"/"+resource, selector, accept, into) != nil {
		return err // the first error is more informative
	}
	return fmt.Errorf("%w, %s: %w", errOneNamespace, r.namespace, err)
}

// row is an object as kubectl prints it.
type row struct {
	metav1.PartialObjectMetadata
	columns map[string]int
	cells   []any
}

func (r *row) cell(column string) string {
	at, ok := r.columns[column]
	if !ok || at >= len(r.cells) || r.cells[at] == nil {
		return ""
	}
	return fmt.Sprint(r.cells[at])
}

// table lists a resource. Like list, it returns objects with an errOneNamespace.
func (r *reader) table(ctx context.Context, resource string) ([]row, error) {
	var t metav1.Table
	listErr := r.list(ctx, "/api/v1", resource, "", "application/json;as=Table;v=v1;g=meta.k8s.io,", &t)
	if listErr != nil && !errors.Is(listErr, errOneNamespace) {
		return nil, listErr
	}
	columns := make(map[string]int, len(t.ColumnDefinitions))
	for i := range t.ColumnDefinitions {
		columns[t.ColumnDefinitions[i].Name] = i
	}
	found := make([]row, len(t.Rows))
	for i := range t.Rows {
		found[i].columns, found[i].cells = columns, t.Rows[i].Cells
		if err := json.Unmarshal(t.Rows[i].Object.Raw, &found[i].PartialObjectMetadata); err != nil {
			return nil, fmt.Errorf("%s: %w: %w", resource, errMalformed, err)
		}
	}
	return found, listErr
}

func (r *reader) readStatus(ctx context.Context, l *snapshot) error {
	var s status
	if err := r.get(ctx, statusPath, "", "", &s); err != nil {
		return err
	}
	l.status = &s
	return nil
}

func (r *reader) readConflicts(ctx context.Context, l *snapshot) error {
	return r.get(ctx, conflictsPath, "", "", &l.conflicts)
}

func (r *reader) readNodes(ctx context.Context, l *snapshot) error {
	var list corev1.NodeList
	err := r.get(ctx, "/api/v1/nodes", "", "", &list)
	l.nodes = list.Items
	return err
}

func (r *reader) readPods(ctx context.Context, l *snapshot) error {
	found, err := r.table(ctx, "pods")
	l.pods, l.allPods = rows(found, podOf), err == nil
	return err
}

func podOf(r *row) pod {
	p := pod{uid: r.UID, note: noteOf(r), namespace: r.Namespace, name: r.Name, node: strings.Trim(r.cell("Node"), "<>"), status: r.cell("Status")}
	up, all, _ := strings.Cut(r.cell("Ready"), "/")
	p.ready = p.status == "Running" && up == all && all != "0"
	for _, owner := range r.OwnerReferences {
		p.stays = p.stays || owner.Kind == "DaemonSet" || owner.Kind == "Node"
	}
	return p
}

func (r *reader) readServices(ctx context.Context, l *snapshot) error {
	found, err := r.table(ctx, "services")
	l.services = rows(found, serviceOf)
	return err
}

func serviceOf(r *row) service {
	s := service{namespace: r.Namespace, name: r.Name, kind: r.cell("Type"), address: r.cell("Cluster-IP"), ports: r.cell("Port(s)")}
	if external := r.cell("External-IP"); external != "" && external != "<none>" {
		s.address += ", " + external
	}
	return s
}

// readEndpoints counts the ready endpoints. It counts each once, although it may be in several
// slices, one per IP family.
func (r *reader) readEndpoints(ctx context.Context, l *snapshot) error {
	var list discoveryv1.EndpointSliceList
	err := r.list(ctx, "/apis/discovery.k8s.io/v1", "endpointslices", "", "", &list)
	if err != nil && !errors.Is(err, errOneNamespace) {
		return err
	}
	l.endpoints = map[string]int{}
	seen := map[string]bool{}
	for i := range list.Items {
		slice := &list.Items[i]
		service := slice.Namespace + "/" + slice.Labels[discoveryv1.LabelServiceName]
		for _, endpoint := range slice.Endpoints {
			who := strings.Join(endpoint.Addresses, ",")
			if endpoint.TargetRef != nil {
				who = endpoint.TargetRef.Kind + "/" + endpoint.TargetRef.Name
			}
			if ready := endpoint.Conditions.Ready; (ready == nil || *ready) && !seen[service+" "+who] {
				seen[service+" "+who] = true
				l.endpoints[service]++
			}
		}
	}
	return err
}
