package fence

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"golang.org/x/sys/unix"
)

// A fence runs for as long as its machine, so an upgrade has to replace it. The new fence does that
// itself, and it fences before it kills the old one.

const (
	startFile = "starting" // locked by a fence while it takes over
	retryLock = 10 * time.Millisecond
)

// errRunning means that a fence of the same binary holds the lock.
var errRunning = errors.New("the fence is running")

// lockLength returns how many bytes of the lock file a fence of this binary locks. The length thus
// tells everybody which binary holds the lock. It derives from the inode number, which is not reused
// while the process runs. Older versions lock the whole file.
func lockLength(program string) (int64, error) {
	var s unix.Stat_t
	if err := unix.Stat(program, &s); err != nil {
		return 0, &os.PathError{Op: "stat", Path: program, Err: err}
	}
	return int64(s.Ino%(1<<62)) + 1, nil
}

// heldLock returns the length of the fence's lock, and whether there is one.
func heldLock(dir string) (length int64, held bool) {
	lock, err := os.Open(filepath.Join(dir, lockFile))
	if err != nil {
		return 0, false
	}
	defer func() { _ = lock.Close() }()
	probe := unix.Flock_t{Type: unix.F_RDLCK}
	err = unix.FcntlFlock(lock.Fd(), unix.F_OFD_GETLK, &probe)
	return probe.Len, err == nil && probe.Type != unix.F_UNLCK
}

// runs reports whether the fence for dir was started from program.
func runs(program, dir string) bool {
	want, err := lockLength(program)
	length, held := heldLock(dir)
	return held && (length == want || err != nil) // without the binary, keep the fence
}

// takeOver returns the locked lock file. If a fence of another binary holds it, takeOver kills that
// process, and calls meanwhile before each attempt.
func takeOver(dir string, meanwhile func()) (*os.File, error) {
	const self = "/proc/self/exe"
	length, err := lockLength(self)
	if err != nil {
		return nil, err
	}
	turn, err := os.OpenFile(filepath.Join(dir, startFile), os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, err
	}
	defer func() { _ = turn.Close() }()
	for err = unix.EINTR; errors.Is(err, unix.EINTR); {
		err = unix.FcntlFlock(turn.Fd(), unix.F_OFD_SETLKW, &unix.Flock_t{Type: unix.F_WRLCK})
	}
	if err != nil {
		return nil, err
	}
	if runs(self, dir) {
		return nil, errRunning
	}
	lock, err := os.OpenFile(filepath.Join(dir, lockFile), os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, err
	}
	tick := time.NewTicker(retryLock)
	defer tick.Stop()
	for giveUp := time.Now().Add(startWithin); ; <-tick.C {
		err := unix.FcntlFlock(lock.Fd(), unix.F_OFD_SETLK, &unix.Flock_t{Type: unix.F_WRLCK, Len: length})
		if err == nil {
			return lock, nil
		}
		if !errors.Is(err, unix.EAGAIN) {
			return nil, errors.Join(err, lock.Close())
		}
		meanwhile()
		if !killHolders(lock) && time.Now().After(giveUp) { // it runs in another PID namespace
			return nil, errors.Join(err, lock.Close())
		}
	}
}

// killHolders kills the other fences that have the lock file open, and reports whether there were
// any.
func killHolders(lock *os.File) (found bool) {
	want, err := lock.Stat()
	if err != nil {
		return false
	}
	processes, _ := os.ReadDir("/proc")
	for _, entry := range processes {
		pid, err := strconv.Atoi(entry.Name())
		if err != nil || pid == os.Getpid() {
			continue
		}
		dir := filepath.Join("/proc", entry.Name())
		if comm, _ := os.ReadFile(filepath.Join(dir, "comm")); string(bytes.TrimSpace(comm)) != processName {
			continue
		}
		files, _ := os.ReadDir(filepath.Join(dir, "fd"))
		if slices.ContainsFunc(files, func(fd os.DirEntry) bool {
			file, err := os.Stat(filepath.Join(dir, "fd", fd.Name()))
			return err == nil && os.SameFile(file, want)
		}) {
			found = unix.Kill(pid, unix.SIGKILL) == nil || found
		}
	}
	return found
}
