// Package lockout keeps removed machines out of every port of this node. It starts no goroutines.
package lockout

import (
	"bufio"
	"context"
	"crypto/x509"
	"encoding/json"
	"maps"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"sync"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apiserver/pkg/endpoints/responsewriter"

	"github.com/mootkube/moot/node/join"
	"github.com/mootkube/moot/node/pki"
)

// Machines tracks the machines that were removed from the cluster. Certificates name their
// machine, so every port can reject those of removed machines. The zero value has none.
type Machines struct {
	reloading sync.Mutex // held while the member list is read, so that the newest read wins

	mu        sync.Mutex
	machines  map[string]bool // by Key
	addresses map[netip.Addr]bool
	requests  map[string]map[*http.Request]context.CancelFunc // running API requests, by machine
}

// Key returns the prefix of a machine ID that all references to the machine contain.
func Key(machine string) string { return machine[:min(len(machine), 16)] }

// Reload reads the member list again and cancels the running requests of removed machines.
func (r *Machines) Reload(ctx context.Context, registry *join.Registry) error {
	r.reloading.Lock()
	defer r.reloading.Unlock()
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
		machines[Key(m.Machine)] = true
		if m.Address.IsValid() {
			addresses[m.Address] = true
		}
	}
	for _, m := range members {
		delete(addresses, m.Address.Addr()) // a current member uses the address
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

// Has reports whether the machine with this ID was removed.
func (r *Machines) Has(machine string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return machine != "" && r.machines[Key(machine)]
}

// HasAddress reports whether only a removed machine had the address.
func (r *Machines) HasAddress(addr netip.Addr) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.addresses[addr]
}

// List returns the IDs and the addresses of the removed machines.
func (r *Machines) List() (machines []string, addresses []netip.Addr) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Sorted(maps.Keys(r.machines)), slices.SortedFunc(maps.Keys(r.addresses), netip.Addr.Compare)
}

// Refuses reports whether a client certificate belongs to a removed machine.
func (r *Machines) Refuses(certificates []*x509.Certificate) bool {
	return len(certificates) > 0 && r.Has(pki.Machine(certificates[0]))
}

// Filter rejects API requests from removed machines and lets reload cancel their watches.
func (r *Machines) Filter(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		if req.TLS == nil || len(req.TLS.PeerCertificates) == 0 {
			next.ServeHTTP(w, req)
			return
		}
		ctx, cancel := context.WithCancel(req.Context())
		defer cancel()
		release, ok := r.track(req, Key(pki.Machine(req.TLS.PeerCertificates[0])), cancel)
		if !ok {
			status := apierrors.NewUnauthorized("the machine that issued this certificate was removed from the cluster; use a kubeconfig from a current member").Status()
			w.Header().Set("Content-Type", "application/json")
			w.WriteHeader(http.StatusUnauthorized)
			_ = json.NewEncoder(w).Encode(status) // fails only if the client hung up
			return
		}
		defer release()
		if req.Header.Get("Upgrade") != "" {
			w = responsewriter.WrapForHTTP1Or2(hijacker{w, func(conn net.Conn) {
				context.AfterFunc(ctx, func() {
					if r.Refuses(req.TLS.PeerCertificates) {
						_ = conn.Close() // the connection's reader gets the error
					}
				})
			}})
		}
		next.ServeHTTP(w, req.WithContext(ctx))
	})
}

// hijacker lets a removal close connections that exec or port-forward hijacked. These do not end
// with their request's context.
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

// track records a request while it is served. ok is false for a removed machine.
func (r *Machines) track(req *http.Request, machine string, cancel context.CancelFunc) (release func(), ok bool) {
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
