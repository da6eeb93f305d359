package store

import (
	"errors"
	"fmt"
	"strings"
	"syscall"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/mootkube/moot/gossip/store/disk"
	"github.com/mootkube/moot/gossip/wake"
)

// Open opens or creates the store in cfg.Dir and reads its index into memory. It starts no
// goroutines: call [Store.Run] to serve writes, and [Store.Close] at the end.
//
// It fails with [ErrLocked] if another process has locked the directory, with [ErrClock] if the
// machine's clock is too wrong to use, and with [ErrDamaged] if a file cannot be read. It repairs
// nothing, and removes only the table of an incomplete batch; see bulk.go.
func Open(cfg Config) (*Store, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	now := cfg.Now()
	if err := checkClock(now); err != nil {
		return nil, fmt.Errorf("open store %s: %w", cfg.Dir, err)
	}
	if err := disk.MakeDir(cfg.FS, cfg.Dir); err != nil {
		return nil, fmt.Errorf("open store: %w", err)
	}
	lock, err := disk.Lock(cfg.FS, cfg.Dir)
	if err != nil {
		return nil, err
	}
	s, err := open(cfg, lock, now)
	if err != nil {
		return nil, errors.Join(err, lock.Close())
	}
	return s, nil
}

func open(cfg Config, lock *pebble.Lock, now time.Time) (*Store, error) {
	s := &Store{
		cfg:     cfg,
		opened:  now,
		started: cfg.uptime(),
		lock:    lock,
		recent:  newRecent(cfg.RecentBytes),
		cached:  valueCache{limit: cfg.ReadBytes},
		hub:     newHub(),
		queue:   make(chan *request, cfg.QueueLength),
		failure: make(chan struct{}),
		idle:    make(chan struct{}, 1),
		nudge:   wake.New(),
		stop:    make(chan struct{}),
		stopped: make(chan struct{}),
		space: &disk.Space{
			FS: cfg.FS, Dir: cfg.Dir, Min: cfg.MinFreeBytes, Ballast: cfg.BallastBytes, Log: cfg.Log,
		},
	}
	s.pins = pins{held: make(map[int64]int), nudge: s.nudgeCommitter}
	s.unseen.show = s.show
	origin, drawn, err := openOrigin(cfg)
	if errors.Is(err, syscall.ENOSPC) {
		return nil, damaged(cfg.Dir, err)
	} else if err != nil {
		return nil, err
	}
	s.space.Prepare()
	logDir := cfg.FS.PathJoin(cfg.Dir, "log")
	if err := s.space.CheckOpen(logDir); err != nil {
		return nil, err
	}
	if cfg.BallastBytes > 0 {
		cfg.FS = vfs.OnDiskFull(cfg.FS, s.space.Release)
	}
	files := &disk.FS{FS: cfg.FS}
	cfg.FS = files
	s.cache = pebble.NewCache(cfg.CacheBytes)
	s.fs, s.options = cfg.FS, disk.Options(cfg.FS, s.cache, cfg.MemTableBytes, &disk.Logger{Log: cfg.Log, Fail: s.fail})
	if err := removeBulks(cfg); err != nil {
		s.cfg.Log.Warn("table stays", "err", err)
	}
	if err := s.openLog(logDir, s.options); err != nil {
		s.cache.Unref()
		return nil, damaged(logDir, err)
	}
	if err := s.unlessFailed(func() error { return s.load(origin, drawn) }); err != nil {
		if !s.failed() {
			s.abandon()
		}
		return nil, damaged(logDir, err)
	}
	if err := files.Trust(); err != nil {
		cfg.Log.Warn("obsolete files stay", "err", disk.OneLine(err.Error()))
	}
	return s, nil
}

// abandon closes a log that could not be loaded.
func (s *Store) abandon() {
	defer s.cache.Unref()
	err := s.db.Close()
	if s.mark != nil {
		err = errors.Join(err, s.mark.Close())
	}
	if err != nil {
		s.cfg.Log.Warn("log is not closed cleanly", "err", disk.OneLine(err.Error()))
	}
}

// damaged returns an error that names the damaged file and says how to recover.
func damaged(dir string, err error) error {
	if errors.Is(err, syscall.ENOSPC) || strings.Contains(err.Error(), syscall.ENOSPC.Error()) {
		return fmt.Errorf("open store log %s: %w: free some space and start again", dir, ErrNoSpace)
	}
	return fmt.Errorf("open store log %s: %w: %s: restore the directory from a backup, or move it aside to start empty",
		dir, ErrDamaged, disk.OneLine(err.Error()))
}

// openLog opens Pebble, which panics on some kinds of damage.
func (s *Store) openLog(dir string, opts *pebble.Options) error {
	return s.unlessFailed(func() (err error) {
		defer func() {
			if p := recover(); p != nil {
				err = fmt.Errorf("%v", p)
			}
		}()
		s.db, err = pebble.Open(dir, opts)
		return err
	})
}
