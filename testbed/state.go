package testbed

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"
)

// ErrNoCluster means that the directory contains no cluster.
var ErrNoCluster = errors.New("no cluster here: run testbed up first")

const stateVersion = 2

// state is the content of <dir>/state.json: everything a command needs to know about a cluster. A
// resource is recorded on disk before it is created, and removed before its record.
type state struct {
	Version    int               `json:"version"`
	ID         string            `json:"id"`     // names our cgroups
	BootID     string            `json:"bootID"` // of the host
	Bin        string            `json:"bin"`    // first on PATH inside nodes
	Daemon     []string          `json:"daemon"` // argv prefix of the daemon
	Subnet     netip.Prefix      `json:"subnet"`
	Standalone bool              `json:"standalone,omitempty"` // the daemons do not know each other
	Limits     Limits            `json:"limits,omitzero"`
	Sysctls    map[string]string `json:"sysctls"`           // as they were before up
	Cgroups    []string          `json:"cgroups,omitempty"` // controllers that the root did not delegate before up
	Nodes      []*nodeState      `json:"nodes"`
	Registries []*registryState  `json:"registries,omitempty"`
	Machines   []*machineState   `json:"machines,omitempty"`
	Cuts       []partitionedPair `json:"cuts,omitempty"`
	Loss       map[string]int    `json:"loss,omitempty"` // percentage of each node's frames to drop
}

// nodeState is one node. Init is zero while the node is without power.
type nodeState struct {
	Name    string      `json:"name"`
	Addr    netip.Addr  `json:"addr"`
	Init    process     `json:"init"`
	Args    []string    `json:"args,omitempty"`    // of the daemon
	Version string      `json:"version,omitempty"` // directory of its binaries, see Install
	Member  bool        `json:"member"`            // has been ready once: need not join again
	Paused  bool        `json:"paused,omitempty"`
	Link    linkState   `json:"link,omitempty"`
	Disk    *diskState  `json:"disk,omitempty"` // nil: a directory on the host
	Delay   *delayState `json:"delay,omitempty"`
	Boots   int         `json:"boots"`
}

// linkState is the state of a node's network connection.
type linkState string

const (
	linkUpState   linkState = ""          // cable in, address and default route set
	linkUnplugged linkState = "unplugged" // no carrier; keeps its address, like a static one
	linkBare      linkState = "bare"      // no carrier, address or route, as if DHCP had failed
)

// registryState is one image registry, a separate machine on the bridge.
type registryState struct {
	Name     string     `json:"name"`
	Addr     netip.Addr `json:"addr"`
	Process  process    `json:"process"`
	Username string     `json:"username"`
	Password string     `json:"password"`
}

// machineState is one machine on the bridge that is not a node.
type machineState struct {
	Name    string     `json:"name"`
	Addr    netip.Addr `json:"addr"`
	Process process    `json:"process"`
}

// partitionedPair is a pair of partitioned nodes, with A < B. In a one-way partition, B receives nothing
// from A.
type partitionedPair struct {
	A      string `json:"a"`
	B      string `json:"b"`
	OneWay bool   `json:"oneWay,omitempty"`
}

func (s *state) node(name string) (*nodeState, error) {
	for _, n := range s.Nodes {
		if n.Name == name {
			return n, nil
		}
	}
	names := make([]string, 0, len(s.Nodes))
	for _, n := range s.Nodes {
		names = append(names, n.Name)
	}
	return nil, fmt.Errorf("no node %q: the cluster has %v", name, names)
}

func (s *state) valid() error {
	if s.Version != stateVersion {
		return fmt.Errorf("state file has version %d, this testbed reads %d", s.Version, stateVersion)
	}
	if s.ID == "" || s.BootID == "" || !s.Subnet.IsValid() {
		return errors.New("state file is incomplete")
	}
	for _, c := range s.Cuts {
		if c.A >= c.B && !c.OneWay {
			return fmt.Errorf("state file has the partition %s|%s out of order", c.A, c.B)
		}
	}
	return nil
}

// addPartition records a pair once. The order matters only if it is one-way.
func (s *state) addPartition(a, b string, oneWay bool) {
	p := partitionedPair{A: min(a, b), B: max(a, b)}
	if oneWay {
		p = partitionedPair{A: a, B: b, OneWay: true}
	}
	if !slices.Contains(s.Cuts, p) {
		s.Cuts = append(s.Cuts, p)
	}
}

func (c *Cluster) path(elem ...string) string {
	return filepath.Join(append([]string{c.cfg.Dir}, elem...)...)
}

func (c *Cluster) load() (*state, error) {
	b, err := os.ReadFile(c.path("state.json"))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, ErrNoCluster
	}
	if err != nil {
		return nil, fmt.Errorf("read state: %w", err)
	}
	s := new(state)
	if err := json.Unmarshal(b, s); err != nil {
		return nil, fmt.Errorf("read state %s: %w", c.path("state.json"), err)
	}
	if err := s.valid(); err != nil {
		return nil, fmt.Errorf("read state %s: %w", c.path("state.json"), err)
	}
	return s, nil
}

func (c *Cluster) save(s *state) error {
	if err := s.valid(); err != nil {
		return fmt.Errorf("save state: %w", err)
	}
	b, err := json.MarshalIndent(s, "", "  ")
	if err != nil {
		return fmt.Errorf("save state: %w", err)
	}
	if err := writeFileAtomic(c.path("state.json"), append(b, '\n'), 0o600); err != nil {
		return fmt.Errorf("save state: %w", err)
	}
	return nil
}

// writeFileAtomic replaces path atomically: it has either the old or the new content, even after a
// crash.
func writeFileAtomic(path string, b []byte, mode os.FileMode) error {
	tmp, err := os.CreateTemp(filepath.Dir(path), "."+filepath.Base(path)+"-*")
	if err != nil {
		return err
	}
	_, err = tmp.Write(b)
	err = errors.Join(err, tmp.Chmod(mode), tmp.Sync(), tmp.Close())
	if err == nil {
		err = os.Rename(tmp.Name(), path)
	}
	if err != nil {
		_ = os.Remove(tmp.Name())
	}
	return err
}

// lockFile takes an exclusive lock on a file. The lock is released when the process exits, however
// that happens. The holder may also remove the file on release, to leave nothing behind.
func lockFile(path string) (*fileLock, error) {
	for {
		f, err := os.OpenFile(path, os.O_CREATE|os.O_RDWR|unix.O_CLOEXEC, 0o600)
		if err != nil {
			return nil, fmt.Errorf("lock: %w", err)
		}
		if err := unix.Flock(int(f.Fd()), unix.LOCK_EX); err != nil {
			_ = f.Close()
			if errors.Is(err, unix.EINTR) {
				continue
			}
			return nil, fmt.Errorf("lock %s: %w", path, err)
		}
		// The previous holder may have removed the file, and then this lock protects nothing.
		var held, named unix.Stat_t
		if unix.Fstat(int(f.Fd()), &held) == nil && unix.Stat(path, &named) == nil && held.Ino == named.Ino {
			return &fileLock{f: f}, nil
		}
		_ = f.Close()
	}
}

type fileLock struct{ f *os.File }

func (l *fileLock) release() { _ = l.f.Close() }

func (l *fileLock) removeAndRelease() error {
	err := os.Remove(l.f.Name())
	l.release()
	return err
}

// locked runs fn on the state under the cluster lock. fn must save its changes.
func (c *Cluster) locked(fn func(*state) error) error {
	if _, err := os.Stat(c.path("state.json")); errors.Is(err, fs.ErrNotExist) {
		return ErrNoCluster
	}
	l, err := lockFile(c.path("lock"))
	if err != nil {
		return err
	}
	defer l.release()
	s, err := c.load()
	if err != nil {
		return err
	}
	return fn(s)
}
