package backup

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"time"

	"github.com/mootkube/moot/node/join"
)

const (
	magic = "moot backup 1\n"

	frameHeader   = 'H'
	frameMaterial = 'M'
	frameKey      = 'K'
	frameEnd      = 'E'

	maxFrameBytes = 64 << 20
	maxKeyBytes   = 64 << 10
)

// Header describes a backup.
type Header struct {
	Cluster  string        `json:"cluster"` // the cluster's id
	Node     string        `json:"node"`    // the member that wrote it
	Version  string        `json:"version"` // Moot's
	Created  time.Time     `json:"created"`
	Revision int64         `json:"revision"` // of the snapshot, in that member's history
	Settings join.Settings `json:"settings"`
}

// LogValue returns a short form for logs.
func (h Header) LogValue() slog.Value {
	return slog.GroupValue(slog.String("cluster", h.Cluster), slog.String("node", h.Node), slog.Time("created", h.Created))
}

// trailer is the last frame.
type trailer struct {
	Keys   int64  `json:"keys"`
	SHA256 string `json:"sha256"`
}

// Summary describes a backup that [Verify] has checked.
type Summary struct {
	Header Header
	Keys   int64
	Bytes  int64 // of keys and values
}

// Errors that callers check for.
var (
	// ErrNotABackup means that the file does not start like a backup.
	ErrNotABackup = errors.New("not a backup made by `moot backup`")
	// ErrDamaged means that the file is corrupt or truncated.
	ErrDamaged = errors.New("the backup is damaged or truncated")
)

func damaged(format string, args ...any) error {
	return fmt.Errorf("%w: "+format, append([]any{ErrDamaged}, args...)...)
}

// unreadable wraps a read error in [ErrDamaged]. It hides [io.EOF], which means the end of a
// complete backup.
func unreadable(err error) error {
	if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		return damaged("it ends early")
	}
	return damaged("%w", err)
}
