// Package peerimage is the protocol by which members give each other container
// images. It knows nothing of containerd: node/runtime provides the [Store],
// decides what to ask for, and verifies each blob by its digest.
//
// There are three requests, each on a stream of its own:
//
//   - find: do you have this image, and may these credentials use it? (find.go)
//   - blob: send the content with this digest. (blob.go)
//   - lock: may I be the node that downloads this image? (lock.go)
//
// A request is one line of JSON, and so is each reply. A blob follows its reply.
// The streams are authenticated by the caller; every member is trusted.
//
// Nothing is announced, cached or stored, and no goroutine runs between pulls.
// Every wait has a deadline. A member that fails, is too slow or does not know
// the protocol is skipped.
package peerimage

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"sync/atomic"
	"time"

	"github.com/opencontainers/go-digest"
)

const (
	// replyTimeout is how long a member may take to accept a stream and reply.
	replyTimeout = 3 * time.Second
	// maxLine is the size limit of a request or reply, in bytes.
	maxLine = 4 << 10
	// maxStreams is how many requests a node serves at once. It closes further streams.
	maxStreams = 256
)

// Store is the images of this node.
type Store interface {
	// Lookup returns nil if this node does not have the image for the query's platform.
	Lookup(context.Context, Query) (*Offer, error)
	// Open returns [ErrNoBlob] if this node does not have the blob.
	Open(context.Context, digest.Digest) (io.ReadCloser, error)
}

// Config connects an [Exchange] to the cluster.
type Config struct {
	// Name is this node's name.
	Name string
	// Peers returns the names of the other members that are alive.
	Peers func() []string
	// Dial opens a stream that the member passes to its [Exchange.Serve].
	Dial func(ctx context.Context, member string) (net.Conn, error)
	Log  *slog.Logger
}

// Exchange is this node's client and server of the protocol. It is safe for concurrent use.
type Exchange struct {
	cfg     Config
	store   atomic.Pointer[Store]
	streams atomic.Int32
	uploads chan struct{} // semaphore
	locks   locks
}

// New returns an exchange. It serves nothing before [Exchange.SetStore].
func New(cfg Config) *Exchange {
	return &Exchange{cfg: cfg, uploads: make(chan struct{}, maxUploads)}
}

// SetStore starts serving the images in s.
func (e *Exchange) SetStore(s Store) { e.store.Store(&s) }

// request has exactly one field set.
type request struct {
	Find *Query        `json:"find,omitempty"`
	Blob digest.Digest `json:"blob,omitempty"`
	Lock string        `json:"lock,omitempty"`
}

type reply struct {
	Error   string    `json:"error,omitempty"`
	Offer   *Offer    `json:"offer,omitempty"`   // to find
	Missing bool      `json:"missing,omitempty"` // to blob
	Busy    bool      `json:"busy,omitempty"`    // to blob
	Lock    lockState `json:"lock,omitempty"`    // to lock
}

// Serve answers one request and closes conn.
func (e *Exchange) Serve(ctx context.Context, conn net.Conn) {
	s := newStream(ctx, conn)
	defer s.close()
	defer e.streams.Add(-1)
	store := e.store.Load()
	if e.streams.Add(1) > maxStreams || store == nil {
		return
	}
	var req request
	err := s.receive(&req, replyTimeout)
	switch {
	case err != nil:
	case req.Find != nil:
		err = serveFind(ctx, s, *store, *req.Find)
	case req.Blob != "":
		err = e.serveBlob(ctx, s, *store, req.Blob)
	case req.Lock != "":
		err = e.locks.serve(s, req.Lock)
	default:
		err = s.fail(errors.New("unknown request"))
	}
	if err != nil {
		e.cfg.Log.Debug("image request of a peer failed", "err", err)
	}
}

// call sends a request to a member, which may be this node, and reads the first
// reply. The stream ends with ctx. The caller closes it unless there is an error.
func (e *Exchange) call(ctx context.Context, member string, req request) (*stream, reply, error) {
	deadline := time.Now().Add(replyTimeout)
	conn, err := e.dial(ctx, member)
	if err != nil {
		return nil, reply{}, fmt.Errorf("connect to %s: %w", member, err)
	}
	s := newStream(ctx, conn)
	var r reply
	if err = s.send(req); err == nil {
		err = s.receive(&r, time.Until(deadline))
	}
	if err == nil && r.Busy {
		err = ErrBusy
	} else if err == nil && r.Error != "" {
		err = errors.New(r.Error)
	}
	if err != nil {
		s.close()
		return nil, reply{}, fmt.Errorf("ask %s: %w", member, err)
	}
	return s, r, nil
}

func (e *Exchange) dial(ctx context.Context, member string) (net.Conn, error) {
	if member == e.cfg.Name {
		client, server := net.Pipe()
		go e.Serve(ctx, server) // ends when the client is closed
		return client, nil
	}
	ctx, cancel := context.WithTimeout(ctx, replyTimeout)
	defer cancel()
	return e.cfg.Dial(ctx, member)
}

// stream is a connection that carries lines of JSON.
type stream struct {
	conn net.Conn
	in   *bufio.Reader
	stop func() bool
}

// newStream returns a stream that is closed when ctx ends.
func newStream(ctx context.Context, conn net.Conn) *stream {
	return &stream{conn: conn, in: bufio.NewReaderSize(conn, maxLine), stop: context.AfterFunc(ctx, func() { _ = conn.Close() })}
}

func (s *stream) close() {
	s.stop()
	_ = s.conn.Close()
}

func (s *stream) send(message any) error {
	if err := s.conn.SetWriteDeadline(time.Now().Add(replyTimeout)); err != nil {
		return err
	}
	return json.NewEncoder(s.conn).Encode(message)
}

func (s *stream) receive(message any, timeout time.Duration) error {
	if err := s.conn.SetReadDeadline(time.Now().Add(timeout)); err != nil {
		return err
	}
	line, err := s.in.ReadSlice('\n')
	if err != nil {
		return err
	}
	return json.Unmarshal(line, message)
}

// fail sends err to the client and returns it.
func (s *stream) fail(err error) error {
	return errors.Join(err, s.send(reply{Error: fmt.Sprintf("%.500s", err)}))
}
