package node

import (
	"bufio"
	"context"
	"crypto/x509"
	"encoding/json"
	"net"
	"net/http"
	"net/netip"
	"sync"

	"golang.org/x/sync/errgroup"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apiserver/pkg/endpoints/responsewriter"

	"github.com/mootkube/moot/gossip/store"
	"github.com/mootkube/moot/node/join"
	"github.com/mootkube/moot/node/pki"
)

// removedMachines are those that were removed from the cluster. Their certificates name them,
// and are refused at every port.
type removedMachines struct {
	learning sync.Mutex // held while the register is read, so that the newest reading stays

	mu        sync.Mutex
	machines  map[string]bool // by the first characters
	addresses map[netip.Addr]bool
	requests  map[string]map[*http.Request]context.CancelFunc // to the API, by machine
}

// machineKey is as much of a machine's name as all that name it have.
func machineKey(machine string) string { return machine[:min(len(machine), 16)] }

// learn reads the register anew, and ends what removed machines still do.
func (r *removedMachines) learn(ctx context.Context, registry *join.Registry) error {
	r.learning.Lock()
	defer r.learning.Unlock()
	removed, err := registry.Removed(ctx)
	if err != nil {
		return err
	}
	members, err := registry.List(ctx)
	if err != nil {
		return err
	}
	machines, addresses := map[string]bool{}, map[netip.Addr]bool{}
	for _, m := range removed {
		machines[machineKey(m.Machine)] = true
		if m.Address.IsValid() {
			addresses[m.Address] = true
		}
	}
	for _, m := range members {
		delete(addresses, m.Address.Addr()) // another machine has it
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.machines, r.addresses = machines, addresses
	for machine, requests := range r.requests {
		if machines[machine] {
			for _, cancel := range requests {
				cancel()
			}
		}
	}
	return nil
}

func (r *removedMachines) has(machine string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return machine != "" && r.machines[machineKey(machine)]
}

func (r *removedMachines) hasAddress(addr netip.Addr) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.addresses[addr]
}

// refuses says whether a client's certificate is that of a removed machine.
func (r *removedMachines) refuses(certificates []*x509.Certificate) bool {
	return len(certificates) > 0 && r.has(pki.Machine(certificates[0]))
}

// filter keeps removed machines from the API, also from what they watch there.
func (r *removedMachines) filter(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		if req.TLS == nil || len(req.TLS.PeerCertificates) == 0 {
			next.ServeHTTP(w, req)
			return
		}
		ctx, cancel := context.WithCancel(req.Context())
		defer cancel()
		release, ok := r.note(req, machineKey(pki.Machine(req.TLS.PeerCertificates[0])), cancel)
		if !ok {
			status := apierrors.NewUnauthorized("the machine that this certificate was made on was removed from the cluster; take a kubeconfig of a member").Status()
			w.Header().Set("Content-Type", "application/json")
			w.WriteHeader(http.StatusUnauthorized)
			_ = json.NewEncoder(w).Encode(status) // the client hung up: nobody to tell
			return
		}
		defer release()
		if req.Header.Get("Upgrade") != "" {
			w = responsewriter.WrapForHTTP1Or2(hijacker{w, func(conn net.Conn) {
				context.AfterFunc(ctx, func() {
					if r.refuses(req.TLS.PeerCertificates) {
						_ = conn.Close() // its user sees the error
					}
				})
			}})
		}
		next.ServeHTTP(w, req.WithContext(ctx))
	})
}

// hijacker lets a removal close a connection that exec or port-forward has taken over: these
// do not end with their request's context.
type hijacker struct {
	http.ResponseWriter
	taken func(net.Conn)
}

func (h hijacker) Unwrap() http.ResponseWriter { return h.ResponseWriter }

func (h hijacker) Hijack() (net.Conn, *bufio.ReadWriter, error) {
	conn, buffered, err := http.NewResponseController(h.ResponseWriter).Hijack()
	if err == nil {
		h.taken(conn)
	}
	return conn, buffered, err
}

// note remembers a request while it is served. ok is false for a removed machine.
func (r *removedMachines) note(req *http.Request, machine string, cancel context.CancelFunc) (release func(), ok bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if machine == "" {
		return func() {}, true
	}
	if r.machines[machine] {
		return nil, false
	}
	if r.requests == nil {
		r.requests = map[string]map[*http.Request]context.CancelFunc{}
	}
	if r.requests[machine] == nil {
		r.requests[machine] = map[*http.Request]context.CancelFunc{}
	}
	r.requests[machine][req] = cancel
	return func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		delete(r.requests[machine], req)
		if len(r.requests[machine]) == 0 {
			delete(r.requests, machine)
		}
	}, true
}

// removedPart keeps up with which machines are removed.
func (n *Node) removedPart(r *replica) part {
	return part{name: "removed machines", stopWithin: quickStop, run: func(ctx context.Context, ready func()) error {
		group, ctx := errgroup.WithContext(ctx)
		for _, keys := range []store.RangeRequest{join.RemovedMachines(), join.Members()} { // a new member may have the address of an old one
			group.Go(func() error {
				return watchKeys(ctx, r.db, keys, func() {
					if err := n.lockOut(ctx, r); err != nil && ctx.Err() == nil {
						n.log.Warn("machines that were removed may not all be locked out", "err", err)
					}
					ready()
				})
			})
		}
		return group.Wait()
	}}
}

// lockOut takes nothing any more from machines that are on the list now.
func (n *Node) lockOut(ctx context.Context, r *replica) error {
	if err := n.removed.learn(ctx, r.registry); err != nil {
		return err
	}
	r.agent.CloseRemoved()
	return nil
}

// removeMember takes a member out and locks its machine out. One that lives is left alone
// unless force is set.
func (n *Node) removeMember(ctx context.Context, r *replica, name string, force bool) error {
	if !force {
		if err := r.agent.CheckDead(ctx, name); err != nil {
			return err
		}
	}
	if err := r.registry.Lock(ctx, name); err != nil {
		return err
	}
	if err := n.lockOut(ctx, r); err != nil {
		return err
	}
	return r.agent.Remove(ctx, name)
}
