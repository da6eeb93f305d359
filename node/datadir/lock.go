package datadir

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"github.com/mootkube/moot/gossip/wake"
)

// ErrInUse is returned by [Lock] if a daemon is using the directory.
var ErrInUse = errors.New("in use by another moot; stop it, or choose another --data-dir")

// Lock ensures that only one daemon uses a data directory. The kernel releases the lock when the
// process ends.
func Lock(dir string) (unlock func(), err error) {
	path := filepath.Join(dir, LockFile)
	file, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE|unix.O_CLOEXEC, 0o600)
	if err != nil {
		return nil, fmt.Errorf("open lock: %w", err)
	}
	if err := unix.Flock(int(file.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != nil {
		closeErr := file.Close()
		if errors.Is(err, unix.EWOULDBLOCK) {
			return nil, fmt.Errorf("data directory %s is %w", dir, ErrInUse)
		}
		return nil, errors.Join(fmt.Errorf("lock %s: %w", path, err), closeErr)
	}
	return func() { _ = file.Close() }, nil
}

// LockFile is locked by the process that uses a data directory.
const LockFile = "lock"

// stopWithin is longer than all components of a daemon need to stop.
const stopWithin = 2 * time.Minute

// AwaitStop waits until no daemon uses the data directory.
func AwaitStop(ctx context.Context, dataDir string) error {
	ctx, cancel := context.WithTimeout(ctx, stopWithin)
	defer cancel()
	for {
		if _, err := os.Stat(dataDir); err != nil {
			return nil // the daemon uses another directory
		}
		unlock, err := Lock(dataDir)
		if err == nil {
			unlock()
			return nil
		}
		if !wake.Sleep(ctx, 100*time.Millisecond) {
			return fmt.Errorf("wait for the daemon to stop: %w", err)
		}
	}
}
