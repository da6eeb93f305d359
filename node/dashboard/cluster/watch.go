package cluster

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net/netip"
	"reflect"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/client-go/rest"

	"github.com/mootkube/moot/node/dashboard"
)

const (
	// pollEvery is the time between two polls. Polling takes at most a tenth of the time, so a
	// large cluster is polled less often.
	pollEvery   = time.Second
	pollShare   = 10
	longestWait = time.Minute
)

// Watcher polls a cluster.
type Watcher struct {
	// Learn, if set before Run, is called with the API addresses of all members.
	Learn func([]netip.AddrPort)

	reader  *reader
	server  string
	began   time.Time
	history history
	last    *snapshot
}

// New returns a watcher for the API server in config. A user who may not list all namespaces sees
// only the given one.
func New(config *rest.Config, namespace string) (*Watcher, error) {
	reader, err := newReader(config, namespace)
	if err != nil {
		return nil, err
	}
	return &Watcher{reader: reader, server: config.Host, began: time.Now()}, nil
}

// Begin polls for the first time. If the API does not answer, the error includes advice.
func (w *Watcher) Begin(ctx context.Context, title string) (dashboard.Record, error) {
	r := dashboard.Record{Title: title, Began: w.began}
	l, err := w.reader.read(ctx)
	if err != nil {
		return r, fmt.Errorf("ask the API at %s: %w%s", w.server, err, advise(err))
	}
	w.add(&r, l)
	return r, nil
}

func advise(err error) string {
	var certificate *tls.CertificateVerificationError
	switch {
	case apierrors.IsUnauthorized(err):
		return "; the kubeconfig is of another cluster, or its credentials have expired"
	case apierrors.IsForbidden(err):
		return "; an administrator can grant it"
	case isAnswer(err), errors.As(err, &certificate):
		return "; is the kubeconfig of another cluster?"
	}
	return "; is a node running there? Name another kubeconfig with --kubeconfig"
}

// Switch makes the watcher use another configuration, if a member answers there. It must not be
// called while Run runs.
func (w *Watcher) Switch(ctx context.Context, config *rest.Config) error {
	next, err := newReader(config, w.reader.namespace)
	if err != nil {
		return err
	}
	if _, err := next.read(ctx); err != nil {
		return err
	}
	w.reader = next
	return nil
}

// Run polls and updates the page until ctx ends.
func (w *Watcher) Run(ctx context.Context, page *dashboard.Page) {
	timer := time.NewTimer(pollEvery)
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-timer.C:
		}
		began := time.Now()
		l, err := w.reader.read(ctx)
		if ctx.Err() != nil {
			return
		}
		pause := pollEvery
		if took := time.Since(began); err == nil {
			pause = min(longestWait, max(pollEvery-took, took*(pollShare-1)))
		}
		page.Update(func(r *dashboard.Record) {
			if err != nil {
				w.noteOutage(r, err)
			} else {
				w.add(r, l)
			}
		})
		timer.Reset(pause)
	}
}

func (w *Watcher) seconds() float64 { return time.Since(w.began).Seconds() }

func (w *Watcher) add(r *dashboard.Record, l *snapshot) {
	if l.status != nil && w.last != nil && w.last.status != nil {
		l.status.discount(w.last.status.Vector)
	}
	m := l.moment(w.seconds())
	w.history.note(r, m.At, m.Nodes, l.movable(m.Nodes))
	w.last = l
	if w.Learn != nil && l.status != nil {
		w.Learn(l.status.servers())
	}
	r.Moments = append(r.Moments, m)
	if o := l.objects(); !reflect.DeepEqual(o, r.Objects) { // else the browser would draw its tables again
		r.Objects = o
	}
	r.Problem = ""
}

// discount subtracts the changes since the previous poll from each member's lag, because they are
// still in transit.
func (s *status) discount(before map[string]uint64) {
	var young uint64
	for origin, count := range s.Vector {
		young += count - min(count, before[origin])
	}
	for i := range s.Members {
		m := &s.Members[i]
		m.Ahead -= min(m.Ahead, young)
	}
}

// servers returns the addresses of the members' APIs.
func (s *status) servers() (servers []netip.AddrPort) {
	for _, m := range s.Members {
		if m.API.IsValid() && m.State != "left" {
			servers = append(servers, m.API)
		}
	}
	return servers
}

// movable counts ready pods that can run elsewhere when their node dies.
func (l *snapshot) movable(nodes []dashboard.Node) (count int) {
	off := map[string]bool{}
	for _, n := range nodes {
		off[n.Name] = n.State == dashboard.Off
	}
	for _, p := range l.pods {
		if p.ready && !p.stays && !off[p.node] {
			count++
		}
	}
	return count
}

// noteOutage shows that no member answers, and marks all nodes as unknown.
func (w *Watcher) noteOutage(r *dashboard.Record, err error) {
	at := w.seconds()
	w.history.noteOutage(r, at)
	m := dashboard.Moment{At: at}
	for _, n := range w.last.members() {
		m.Nodes = append(m.Nodes, dashboard.Node{Name: n.Name, State: dashboard.Unknown, PodsUnknown: true})
	}
	r.Moments = append(r.Moments, m)
	r.Problem = fmt.Sprintf("The API does not answer: %v. The tables show its last response. This page resumes when the API is back.", err)
}
