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
	utilnet "k8s.io/apimachinery/pkg/util/net"
	"k8s.io/client-go/kubernetes/scheme"
	"k8s.io/client-go/rest"
)

// Where a member tells of Moot itself; see node/api_paths.go.
const (
	statusPath    = "/moot/status"
	conflictsPath = "/moot/conflicts"
)

const (
	// aliveWithin bounds the first wait for a member's status, which is short: after it,
	// the member counts as dead, and another one is asked.
	aliveWithin = 3 * time.Second
	// answerWithin bounds the wait for any other answer.
	answerWithin = 15 * time.Second
)

// status is what is shown of a member's status.
type status struct {
	Leader  string            `json:"leader"`
	Members []member          `json:"members"`
	Vector  map[string]uint64 `json:"vector"` // how many changes of each origin it has
}

type member struct {
	Name    string         `json:"name"`
	Addr    string         `json:"addr"`
	API     netip.AddrPort `json:"api"`
	State   string         `json:"state"`
	Version string         `json:"version"`
	Self    bool           `json:"self"`
	Behind  uint64         `json:"behind"` // changes that it has and the member asked has not
	Ahead   uint64         `json:"ahead"`  // the opposite
	Differs bool           `json:"differs"`
}

// conflict is what a merge did not keep.
type conflict struct {
	Key    string          `json:"key"`
	Path   string          `json:"path"`
	Lost   json.RawMessage `json:"lost"`
	Kept   json.RawMessage `json:"kept"`
	LostAt time.Time       `json:"lostAt"`
}

// look is what the API answered at one time. Lists that could not be read are nil.
type look struct {
	status    *status       // nil when the member does not tell it
	nodes     []corev1.Node // instead of the status
	pods      []pod
	allPods   bool // not only those of one namespace
	services  []service
	endpoints map[string]int // that are ready, by namespace/name of the Service
	conflicts []conflict
	omitted   []string // what could not be read, and why
}

type pod struct {
	namespace, name, node, status string
	ready                         bool
	stays                         bool // with its node: of a DaemonSet, or static
}

type service struct {
	namespace, name, kind, address, ports string
}

// reader asks the API.
type reader struct {
	client    *rest.RESTClient
	namespace string // to be listed by a user who may not list all
}

func newReader(config *rest.Config, namespace string) (*reader, error) {
	config = rest.CopyConfig(config)
	config.QPS = -1 // it asks a few questions a second
	config.NegotiatedSerializer = scheme.Codecs.WithoutConversion()
	client, err := rest.UnversionedRESTClientFor(config)
	if err != nil {
		return nil, fmt.Errorf("use kubeconfig: %w", err)
	}
	return &reader{client: client, namespace: namespace}, nil
}

// read looks at the cluster. When the server is silent it tries once more, over new
// connections: they may lead to another member. It fails when a question gets no answer at
// all, or when this user may see nothing; what else is missing is in look.omitted.
func (r *reader) read(ctx context.Context) (*look, error) {
	l, err := r.readOnce(ctx, aliveWithin)
	if err == nil || isAnswer(err) || ctx.Err() != nil {
		return l, err
	}
	utilnet.CloseIdleConnectionsFor(r.client.Client.Transport)
	return r.readOnce(ctx, answerWithin)
}

type question struct {
	what string
	ask  func(context.Context, *look) error // each writes fields of its own
}

func (r *reader) readOnce(ctx context.Context, aliveWithin time.Duration) (*look, error) {
	l := &look{}
	questions := []question{
		{"Leader and replication", r.readStatus}, {"Conflicts", r.readConflicts},
		{"Pods", r.readPods}, {"Services", r.readServices}, {"Endpoints of Services", r.readEndpoints},
	}
	alive, cancel := context.WithTimeout(ctx, aliveWithin)
	defer cancel()
	statusErr := r.readStatus(alive, l)
	if statusErr != nil {
		if !isAnswer(statusErr) {
			return nil, statusErr
		}
		questions = append(questions, question{"Nodes", r.readNodes})
	}
	ctx, cancel = context.WithTimeout(ctx, answerWithin)
	defer cancel()
	errs := make([]error, len(questions))
	errs[0] = statusErr
	var group sync.WaitGroup
	for i, q := range questions[1:] {
		group.Go(func() { errs[i+1] = q.ask(ctx, l) })
	}
	group.Wait()
	return l, l.omit(questions, errs)
}

// omit writes down what is missing. It returns an error when that is everything, or when a
// question got no answer.
func (l *look) omit(questions []question, errs []error) error {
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
		l.omitted = append(l.omitted, questions[i].what+": "+explain(err))
	}
	if !answered {
		return refused
	}
	slices.Sort(l.omitted)
	return nil
}

var (
	// errMalformed: the answer is not what a member of a cluster says.
	errMalformed = errors.New("the answer is not that of a Kubernetes API")
	// errOneNamespace: a list is not of all namespaces.
	errOneNamespace = errors.New("only those of one namespace are shown")
)

// isAnswer tells an API that refuses or lacks one thing from one that does not answer.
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

// get decodes what is at a path.
func (r *reader) get(ctx context.Context, path, accept string, into any) error {
	request := r.client.Get().AbsPath(path)
	if strings.HasPrefix(path, "/api") {
		request.Param("resourceVersion", "0") // from the server's memory, which costs little
	}
	result := request.SetHeader("Accept", accept+"application/json").Do(ctx)
	if err := result.Error(); err != nil { // with the server's words, which Raw leaves out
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

// list gets the objects of a resource: of all namespaces, or of one when this user may not
// see the others. Then its error is an errOneNamespace.
func (r *reader) list(ctx context.Context, group, resource, accept string, into any) error {
	err := r.get(ctx, group+"/"+resource, accept, into)
	if !apierrors.IsForbidden(err) || r.namespace == "" {
		return err
	}
	if r.get(ctx, group+"/namespaces/"+r.namespace+"/"+resource, accept, into) != nil {
		return err // that of all namespaces says more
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
	listErr := r.list(ctx, "/api/v1", resource, "application/json;as=Table;v=v1;g=meta.k8s.io,", &t)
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

func (r *reader) readStatus(ctx context.Context, l *look) error {
	var s status
	if err := r.get(ctx, statusPath, "", &s); err != nil {
		return err
	}
	l.status = &s
	return nil
}

func (r *reader) readConflicts(ctx context.Context, l *look) error {
	return r.get(ctx, conflictsPath, "", &l.conflicts)
}

func (r *reader) readNodes(ctx context.Context, l *look) error {
	var list corev1.NodeList
	err := r.get(ctx, "/api/v1/nodes", "", &list)
	l.nodes = list.Items
	return err
}

func (r *reader) readPods(ctx context.Context, l *look) error {
	found, err := r.table(ctx, "pods")
	l.pods, l.allPods = rows(found, podOf), err == nil
	return err
}

func podOf(r *row) pod {
	p := pod{namespace: r.Namespace, name: r.Name, node: strings.Trim(r.cell("Node"), "<>"), status: r.cell("Status")}
	up, all, _ := strings.Cut(r.cell("Ready"), "/")
	p.ready = p.status == "Running" && up == all && all != "0"
	for _, owner := range r.OwnerReferences {
		p.stays = p.stays || owner.Kind == "DaemonSet" || owner.Kind == "Node"
	}
	return p
}

func (r *reader) readServices(ctx context.Context, l *look) error {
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

// readEndpoints counts those that are ready, each once: it may be in several slices, and has
// an address of each family.
func (r *reader) readEndpoints(ctx context.Context, l *look) error {
	var list discoveryv1.EndpointSliceList
	err := r.list(ctx, "/apis/discovery.k8s.io/v1", "endpointslices", "", &list)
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
