package disk

import (
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// ErrNoSpace: the disk is full. Reads work; writes fail until there is free space.
var ErrNoSpace = errors.New("no space left for the store")

// Space keeps Pebble from running out of disk space, which it would not survive. Writes are
// rejected while less than Min is free. If the disk fills up between the check and the write, the
// ballast file is removed so that running writes can finish. It is created again when there is
// enough space.
type Space struct {
	FS      vfs.FS
	Dir     string
	Min     int64
	Ballast int64
	Log     *slog.Logger

	mu        sync.Mutex
	refused   bool // the last check failed
	noBallast bool // the ballast file is missing
}

// errNoUsage: the file system cannot tell how much is free.
var errNoUsage = errors.New("free space is unknown")

func (s *Space) free() (int64, error) {
	usage, err := s.FS.GetDiskUsage(s.Dir)
	if err != nil || usage.TotalBytes == 0 {
		return 0, errNoUsage
	}
	return int64(min(usage.AvailBytes, 1<<62)), nil
}

// Check reports [ErrNoSpace] while the disk is too full for a write.
func (s *Space) Check() error {
	free, err := s.free()
	if err != nil {
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	need := s.Min
	if s.noBallast {
		need += s.Ballast
	}
	if free < need {
		if !s.refused {
			s.Log.Warn("disk is nearly full, writes are refused", "dir", s.Dir, "free", free, "need", need)
		}
		s.refused = true
		return fmt.Errorf("%d bytes are free under %s, %d are needed: %w", free, s.Dir, need, ErrNoSpace)
	}
	if s.refused {
		s.Log.Info("disk has free space again, accepting writes", "dir", s.Dir, "free", free)
	}
	s.refused = false
	if s.noBallast {
		if err := s.createBallast(); err != nil {
			return fmt.Errorf("%w: %w", err, ErrNoSpace)
		}
		s.noBallast = false
	}
	return nil
}

// openBytes is the space needed to open the database, in addition to the size of its write-ahead
// log.
const openBytes = 4 << 20

// CheckOpen returns [ErrNoSpace] if there is too little space to open the database in dir. Opening
// it flushes the write-ahead log into a table.
func (s *Space) CheckOpen(dir string) error {
	free, err := s.free()
	if err != nil {
		return nil
	}
	if _, err := s.FS.Stat(s.ballastPath()); err == nil {
		free += s.Ballast
	}
	need := int64(openBytes)
	names, err := s.FS.List(dir)
	if err != nil {
		names = nil // a first start
	}
	for _, name := range names {
		if info, err := s.FS.Stat(s.FS.PathJoin(dir, name)); err == nil && strings.HasSuffix(name, ".log") {
			need += info.Size()
		}
	}
	if free >= need {
		return nil
	}
	return fmt.Errorf("open store log %s: %w: %d bytes are free, %d are needed: free some space and start again",
		dir, ErrNoSpace, free, need)
}

// Spare reports whether there is space for small writes that free more space.
func (s *Space) Spare() bool {
	free, err := s.free()
	return err != nil || free >= s.Min/4
}

func (s *Space) ballastPath() string { return s.FS.PathJoin(s.Dir, "BALLAST") }

// Prepare creates the ballast file if it is missing and there is space for it.
func (s *Space) Prepare() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.Ballast == 0 {
		return
	}
	if info, err := s.FS.Stat(s.ballastPath()); err == nil && info.Size() == s.Ballast {
		return
	}
	free, err := s.free()
	if err != nil {
		return
	}
	s.noBallast = free < s.Min+s.Ballast || s.createBallast() != nil
}

// createBallast creates the ballast file. It preallocates the blocks, or writes zeros if the file
// system cannot do that; a sparse file would reserve nothing.
func (s *Space) createBallast() error {
	f, err := s.FS.Create(s.ballastPath(), vfs.WriteCategoryUnspecified)
	if err != nil {
		return fmt.Errorf("create ballast: %w", err)
	}
	if err = f.Preallocate(0, s.Ballast); err == nil {
		_, err = f.WriteAt([]byte{0}, s.Ballast-1)
	} else {
		block := make([]byte, 256<<10)
		err = nil
		for left := s.Ballast; left > 0 && err == nil; left -= int64(len(block)) {
			_, err = f.Write(block[:min(left, int64(len(block)))])
		}
	}
	if err = errors.Join(err, f.Close()); err != nil {
		return errors.Join(fmt.Errorf("write ballast: %w", err), s.FS.Remove(s.ballastPath()))
	}
	return nil
}

// Release removes the ballast file. It is called while a write waits for space.
func (s *Space) Release() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.noBallast {
		return
	}
	s.noBallast = true
	if err := s.FS.Remove(s.ballastPath()); err != nil {
		s.Log.Warn("cannot remove ballast file", "err", err)
		return
	}
	s.Log.Warn("disk is full, ballast file removed", "dir", s.Dir, "bytes", s.Ballast)
}
