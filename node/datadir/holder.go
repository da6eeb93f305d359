package datadir

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// Holder is a process that holds the lock of a data directory.
type Holder struct {
	PID  int
	Dir  string      // path as the process sees it, in its own mount namespace
	lock os.FileInfo // identifies the data directory regardless of its path
}

// lockHolders lists the other running daemons on this machine, including those in containers. It
// also lists any process that has an unrelated file named "lock" open.
func lockHolders() []Holder {
	open, _ := filepath.Glob("/proc/[0-9]*/fd/*") // the pattern is valid
	var found []Holder
	for _, fd := range open {
		path, err := os.Readlink(fd)
		if err != nil || filepath.Base(path) != LockFile {
			continue
		}
		pid, err := strconv.Atoi(strings.Split(fd, "/")[2])
		if err != nil || pid == os.Getpid() {
			continue
		}
		if lock, err := os.Stat(fd); err == nil {
			found = append(found, Holder{PID: pid, Dir: filepath.Dir(path), lock: lock})
		}
	}
	return found
}

// serves reports whether the process is a cluster member's daemon in our network namespace.
func (d Holder) serves() bool {
	process := filepath.Join("/proc", strconv.Itoa(d.PID))
	own, err := os.Readlink("/proc/self/ns/net")
	if err != nil {
		return false
	}
	network, err := os.Readlink(filepath.Join(process, "ns/net"))
	if err != nil || network != own {
		return false
	}
	return IsMember(filepath.Join(process, "root", d.Dir))
}

// DaemonPID returns the PID of the process that uses a data directory, or 0.
func DaemonPID(dataDir string) int {
	lock, err := os.Open(filepath.Join(dataDir, LockFile))
	if err != nil {
		return 0
	}
	defer lock.Close() //nolint:errcheck // nothing was written
	if unix.Flock(int(lock.Fd()), unix.LOCK_SH|unix.LOCK_NB) == nil {
		return 0
	}
	info, err := lock.Stat()
	if err != nil {
		return 0
	}
	for _, d := range lockHolders() {
		if os.SameFile(d.lock, info) {
			return d.PID
		}
	}
	return 0
}

// Listens reports whether a process listens on the TCP port.
func Listens(pid, port int) bool {
	for _, family := range []uint8{unix.AF_INET, unix.AF_INET6} {
		sockets, err := netlink.SocketDiagTCP(family)
		if err != nil {
			continue
		}
		for _, s := range sockets {
			if int(s.ID.SourcePort) == port && s.State == netlink.TCP_LISTEN && hasSocket(pid, s.INode) {
				return true
			}
		}
	}
	return false
}

func hasSocket(pid int, inode uint32) bool {
	open, _ := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", pid)) // the pattern is valid
	return slices.ContainsFunc(open, func(fd string) bool {
		what, err := os.Readlink(fd)
		return err == nil && what == fmt.Sprintf("socket:[%d]", inode)
	})
}

// OtherDaemon finds a daemon in our network namespace that uses a data directory other than
// dataDir.
func OtherDaemon(dataDir string) (Holder, bool) {
	own, err := os.Stat(filepath.Join(dataDir, LockFile))
	for _, d := range lockHolders() {
		if (err != nil || !os.SameFile(d.lock, own)) && d.serves() {
			return d, true
		}
	}
	return Holder{}, false
}
