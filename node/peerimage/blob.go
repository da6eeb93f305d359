package peerimage

import (
	"context"
	"errors"
	"io"
	"time"

	"github.com/opencontainers/go-digest"
)

// ErrNoBlob means that a member does not have a blob.
var ErrNoBlob = errors.New("no such blob")

// ErrBusy means that a member has a blob, but is sending too many others. Try again later.
var ErrBusy = errors.New("too many uploads")

const (
	// maxUploads is how many blobs a node sends at once. Without a limit, all nodes of a
	// rollout would share one link, and each would find the source too slow.
	maxUploads = 4
	// rateWindow is the time over which the rate of a download is measured.
	rateWindow = 5 * time.Second
	// A client that takes no chunk for sendTimeout is disconnected.
	sendChunk   = 64 << 10
	sendTimeout = time.Minute
)

// Open starts the download of a blob. Reading fails when the member sends fewer than
// minRate bytes a second for 5 seconds. The caller verifies size and digest.
func (e *Exchange) Open(ctx context.Context, member string, blob digest.Digest, minRate int) (io.ReadCloser, error) {
	s, r, err := e.call(ctx, member, request{Blob: blob})
	if err != nil {
		return nil, err
	}
	if r.Missing {
		s.close()
		return nil, ErrNoBlob
	}
	return &download{stream: s, quota: minRate * int(rateWindow/time.Second)}, nil
}

// download requires quota bytes in each rateWindow. Only the time inside Read
// counts, so a slow local disk is not blamed on the peer.
type download struct {
	stream   *stream
	quota    int
	received int
	waited   time.Duration
}

func (d *download) Read(p []byte) (int, error) {
	start := time.Now()
	_ = d.stream.conn.SetReadDeadline(start.Add(rateWindow - d.waited)) // fails only if closed, which Read reports
	n, err := d.stream.in.Read(p)
	d.waited += time.Since(start)
	if d.received += n; d.received >= d.quota {
		d.received, d.waited = 0, 0
	}
	return n, err
}

func (d *download) Close() error {
	d.stream.close()
	return nil
}

func (e *Exchange) serveBlob(ctx context.Context, s *stream, store Store, blob digest.Digest) error {
	if err := blob.Validate(); err != nil {
		return s.fail(err)
	}
	content, err := store.Open(ctx, blob)
	if errors.Is(err, ErrNoBlob) {
		return s.send(reply{Missing: true})
	}
	if err != nil {
		return s.fail(err)
	}
	defer func() { _ = content.Close() }()
	select {
	case e.uploads <- struct{}{}:
		defer func() { <-e.uploads }()
	default:
		return s.send(reply{Busy: true, Error: ErrBusy.Error()}) // older versions know only Error
	}
	if err := s.send(reply{}); err != nil {
		return err
	}
	chunk := make([]byte, sendChunk)
	for {
		n, readErr := content.Read(chunk)
		if n > 0 {
			_ = s.conn.SetWriteDeadline(time.Now().Add(sendTimeout)) // fails only if closed, which Write reports
			if _, err := s.conn.Write(chunk[:n]); err != nil {
				return err
			}
		}
		if errors.Is(readErr, io.EOF) {
			return nil
		}
		if readErr != nil {
			return readErr
		}
	}
}
