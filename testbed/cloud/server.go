package cloud

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/netip"
	"slices"
	"sync"
)

// Limits of a [Server].
const (
	maxRequest = 1 << 20 // bytes
	maxObjects = 10_000  // of each kind
)

// Server is the cloud. It is safe for concurrent use.
type Server struct {
	mux       *http.ServeMux
	addresses netip.Prefix // of load balancers

	mu        sync.Mutex
	machines  map[string]Machine
	balancers map[string]LoadBalancer
	routes    map[string]Route
}

// NewServer returns an empty cloud that assigns load balancer addresses from a prefix.
func NewServer(addresses netip.Prefix) *Server {
	s := &Server{
		mux: http.NewServeMux(), addresses: addresses.Masked(),
		machines: map[string]Machine{}, balancers: map[string]LoadBalancer{}, routes: map[string]Route{},
	}
	s.mux.HandleFunc("GET /machines", func(w http.ResponseWriter, r *http.Request) {
		name := r.URL.Query().Get("name")
		answer(w, listed(s, s.machines, func(m Machine) bool { return name == "" || m.Name == name }))
	})
	s.mux.HandleFunc("GET /load-balancers", func(w http.ResponseWriter, _ *http.Request) {
		answer(w, listed(s, s.balancers, func(LoadBalancer) bool { return true }))
	})
	s.mux.HandleFunc("GET /routes", func(w http.ResponseWriter, r *http.Request) {
		cluster := r.URL.Query().Get("cluster")
		answer(w, listed(s, s.routes, func(r Route) bool { return cluster == "" || r.Cluster == cluster }))
	})
	serve(s, "/machines/{name}", s.machines, func(id string, m *Machine) error {
		m.ID, m.Power = id, cmp.Or(m.Power, On)
		return m.valid()
	})
	serve(s, "/load-balancers/{name}", s.balancers, s.place)
	serve(s, "/routes/{name}", s.routes, func(name string, r *Route) error {
		r.Name = name
		return r.valid()
	})
	return s
}

// ServeHTTP answers one request.
func (s *Server) ServeHTTP(w http.ResponseWriter, r *http.Request) { s.mux.ServeHTTP(w, r) }

// errFull means that there is no room, or no address, for another object.
var errFull = errors.New("the cloud is full")

// place keeps a load balancer's address or assigns a free one. The caller holds the lock.
func (s *Server) place(name string, b *LoadBalancer) error {
	b.Name = name
	if err := b.valid(); err != nil {
		return err
	}
	if before, ok := s.balancers[name]; ok {
		b.Address = before.Address
		return nil
	}
	used := map[netip.Addr]bool{}
	for _, other := range s.balancers {
		used[other.Address] = true
	}
	for a := s.addresses.Addr().Next(); s.addresses.Contains(a); a = a.Next() {
		if !used[a] {
			b.Address = a
			return nil
		}
	}
	return fmt.Errorf("%w: no address of %s is free", errFull, s.addresses)
}

// serve handles requests for single objects. It calls complete with the lock held, to fill in and
// validate an object before it is stored.
func serve[T any](s *Server, path string, kept map[string]T, complete func(name string, object *T) error) {
	s.mux.HandleFunc("GET "+path, func(w http.ResponseWriter, r *http.Request) {
		s.mu.Lock()
		object, ok := kept[r.PathValue("name")]
		s.mu.Unlock()
		if !ok {
			refuse(w, http.StatusNotFound, codeNotFound)
			return
		}
		answer(w, object)
	})
	s.mux.HandleFunc("DELETE "+path, func(w http.ResponseWriter, r *http.Request) {
		name := r.PathValue("name")
		s.mu.Lock()
		_, ok := kept[name]
		delete(kept, name)
		s.mu.Unlock()
		if !ok {
			refuse(w, http.StatusNotFound, codeNotFound)
			return
		}
		w.WriteHeader(http.StatusNoContent)
	})
	s.mux.HandleFunc("PUT "+path, func(w http.ResponseWriter, r *http.Request) {
		var object T
		body := json.NewDecoder(http.MaxBytesReader(w, r.Body, maxRequest))
		body.DisallowUnknownFields()
		if err := body.Decode(&object); err != nil {
			refuse(w, http.StatusBadRequest, err.Error())
			return
		}
		name := r.PathValue("name")
		s.mu.Lock()
		err := complete(name, &object)
		if _, there := kept[name]; err == nil && !there && len(kept) >= maxObjects {
			err = errFull
		}
		if err == nil {
			kept[name] = object
		}
		s.mu.Unlock()
		switch {
		case errors.Is(err, errFull):
			refuse(w, http.StatusInsufficientStorage, err.Error())
		case err != nil:
			refuse(w, http.StatusBadRequest, err.Error())
		default:
			answer(w, object)
		}
	})
}

// listed returns the matching objects, sorted by name.
func listed[T any](s *Server, kept map[string]T, want func(T) bool) []T {
	s.mu.Lock()
	defer s.mu.Unlock()
	out := []T{}
	for _, name := range slices.Sorted(maps.Keys(kept)) {
		if want(kept[name]) {
			out = append(out, kept[name])
		}
	}
	return out
}

func answer(w http.ResponseWriter, object any) {
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(object) // the client has gone, if it fails
}

// codeNotFound is the error for a missing object. Clients must be able to distinguish it from the
// 404 of a wrong URL, because it causes Nodes to be deleted.
const codeNotFound = "no such object"

// refusal is the body of every error response.
type refusal struct {
	Error string `json:"error"`
}

func refuse(w http.ResponseWriter, status int, text string) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	_ = json.NewEncoder(w).Encode(refusal{Error: text}) // as in answer
}
