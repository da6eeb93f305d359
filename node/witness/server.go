// Package witness breaks ties between two halves of a cluster, from a third machine.
//
// It stores one [primary.Record] per cluster, and replaces it only for a caller that has seen the
// current record. It speaks HTTPS and never has a cluster's keys or objects.
package witness

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"maps"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"sync"
	"time"
	"unicode/utf8"

	"golang.org/x/sys/unix"

	"github.com/mootkube/moot/gossip/primary"
	"github.com/mootkube/moot/node/atomicfile"
)

// DefaultPort is the TCP port of a witness.
const DefaultPort = "7445"

const (
	maxBody     = 16 << 20
	maxClusters = 1000
	maxName     = 256 // bytes in the name of a cluster
)

// stored is the content of the witness's only file. Losing the records therefore also loses the ID.
type stored struct {
	ID      string                    `json:"id"`
	Token   string                    `json:"token"`
	Records map[string]primary.Record `json:"records"` // by cluster
}

type message struct {
	ID     string         `json:"id"`
	Seen   primary.Ballot `json:"seen,omitzero"`
	Record primary.Record `json:"record"`
}

// Server is a witness.
type Server struct {
	file string
	lock *os.File
	log  *slog.Logger

	mu     sync.Mutex
	stored stored
	closed bool
}

// Open reads the witness's directory, or sets it up. It stays locked until [Server.Close].
func Open(dir string, log *slog.Logger) (*Server, error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("%w; choose another --data-dir", err)
	}
	lock, err := os.Open(dir)
	if err != nil {
		return nil, err
	}
	s := &Server{file: filepath.Join(dir, "witness.json"), lock: lock, log: log}
	switch err := unix.Flock(int(lock.Fd()), unix.LOCK_EX|unix.LOCK_NB); {
	case errors.Is(err, unix.EWOULDBLOCK):
		return nil, errors.Join(fmt.Errorf("another witness uses %s", dir), s.Close())
	case err != nil:
		return nil, errors.Join(fmt.Errorf("lock %s: %w", dir, err), s.Close())
	}
	if err := s.load(); err != nil {
		return nil, errors.Join(err, s.Close())
	}
	return s, nil
}

func (s *Server) load() error {
	data, err := os.ReadFile(s.file)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return s.save(stored{ID: rand.Text(), Token: rand.Text(), Records: map[string]primary.Record{}})
	case err != nil:
		return err
	case json.Unmarshal(data, &s.stored) != nil || s.stored.ID == "" || CheckToken(s.stored.Token) != nil || s.stored.Records == nil:
		return fmt.Errorf("%s is damaged; delete it to start as a new witness, and never restore it from a backup", s.file)
	}
	return nil
}

func (s *Server) save(next stored) error {
	if s.closed { // a request can outlast Serve, and the directory may have another owner by now
		return errors.New("the witness has stopped")
	}
	data, err := json.Marshal(next)
	if err == nil {
		err = atomicfile.Write(s.file, data, 0o600)
	}
	if err != nil {
		return fmt.Errorf("store the witness's records: %w", err)
	}
	s.stored = next
	return nil
}

// Close waits for a write in progress and unlocks the directory.
func (s *Server) Close() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.closed = true
	return s.lock.Close()
}

// Token returns the token that was generated when the directory was set up.
func (s *Server) Token() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.stored.Token
}

// Serve answers callers that have the token, until ctx ends. It closes the listener.
func (s *Server) Serve(ctx context.Context, listener net.Listener, token string) error {
	config, err := tlsConfig(token)
	if err != nil {
		return errors.Join(err, listener.Close())
	}
	mux := http.NewServeMux()
	mux.HandleFunc("GET /v1/clusters/{cluster}", s.read)
	mux.HandleFunc("PUT /v1/clusters/{cluster}", s.replace)
	server := &http.Server{
		Handler: mux, ReadTimeout: 10 * time.Second, WriteTimeout: 10 * time.Second,
		ErrorLog: slog.NewLogLogger(s.log.Handler(), slog.LevelDebug),
	}
	defer context.AfterFunc(ctx, func() { _ = server.Close() })()
	if err := server.Serve(tls.NewListener(listener, config)); !errors.Is(err, http.ErrServerClosed) {
		return fmt.Errorf("serve as witness: %w", err)
	}
	return nil
}

func (s *Server) read(w http.ResponseWriter, r *http.Request) {
	s.mu.Lock()
	answer := message{ID: s.stored.ID, Record: s.stored.Records[r.PathValue("cluster")]}
	s.mu.Unlock()
	_ = json.NewEncoder(w).Encode(answer) // fails only if the client has disconnected
}

// parseReplace parses a replace request. It accepts only records that can be read back, also after
// a restart.
func parseReplace(cluster string, body io.Reader) (m message, err error) {
	if len(cluster) > maxName || !utf8.ValidString(cluster) { // JSON would store another name
		return m, fmt.Errorf("the name of a cluster must be text of at most %d bytes", maxName)
	}
	data, err := io.ReadAll(body)
	if err == nil {
		err = json.Unmarshal(data, &m)
	}
	if err == nil {
		data, err = json.Marshal(m) // escapes can make it longer
	}
	switch {
	case err != nil:
		return m, fmt.Errorf("read the record: %w", err)
	case len(data) >= maxBody:
		return m, errors.New("the record is too large")
	case len(m.Record.Newest().Members) == 0:
		return m, errors.New("the record has no members")
	}
	return m, nil
}

func (s *Server) replace(w http.ResponseWriter, r *http.Request) {
	cluster := r.PathValue("cluster")
	m, err := parseReplace(cluster, http.MaxBytesReader(w, r.Body, maxBody))
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	next := s.stored
	if m.ID != next.ID {
		http.Error(w, "it has lost its data or is another one", http.StatusConflict)
		return
	}
	if have := next.Records[cluster]; m.Seen != have.Ballot || !m.Record.Newer(have) {
		http.Error(w, "its record has changed", http.StatusConflict)
		return
	}
	next.Records = maps.Clone(next.Records)
	if next.Records[cluster] = m.Record; len(next.Records) > maxClusters {
		http.Error(w, fmt.Sprintf("it serves %d clusters, which is the limit", maxClusters), http.StatusInsufficientStorage)
		return
	}
	if err := s.save(next); err != nil {
		s.log.Error("cannot break a tie", "err", err)
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	var winners []string
	for _, member := range m.Record.Newest().Members {
		winners = append(winners, member.Name)
	}
	s.log.Info("broke a tie", "cluster", cluster, "primary", winners)
}
