package testbed

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"
)

// Config describes where a cluster is stored and what runs on its nodes.
type Config struct {
	// Dir holds the cluster's state, disks and logs. Required, absolute.
	Dir string
	// Bin is the directory of the binaries under test, first on PATH inside
	// nodes. Required for Up, absolute.
	Bin string
	// Version is the subdirectory of Bin with the binaries that nodes start with, see
	// [Cluster.Install]. Empty means Bin itself.
	Version string
	// Init is the binary that becomes each node's init. It must call Reexec first. Empty means the
	// current executable.
	Init string
	// Daemon is the command that runs on each node, before its flags.
	Daemon []string
	// DaemonArgs are added to the daemon's flags on every node.
	DaemonArgs []string
	// Standalone runs independent daemons. Otherwise all nodes join the first.
	Standalone bool
	// Port is the port on which a daemon accepts joining nodes.
	Port uint16
	// TokenCommand prints a join token when run on a member.
	TokenCommand []string
	// CheckNode reports whether a node works, once its daemon has reported ready. Nil skips the
	// check.
	CheckNode func(ctx context.Context, c *Cluster, node string) (bool, error)
	// CheckOneCluster reports whether the nodes form one cluster, once all have joined. Nil skips the
	// check.
	CheckOneCluster func(ctx context.Context, c *Cluster, nodes []string) (bool, error)
	// Disk is the size in bytes of each node's separate data disk, which the disk faults need.
	// With zero, the data is in a directory on the host.
	Disk int64
	// Limits are the memory and the processor time of each node.
	Limits Limits
	// ReadyTimeout bounds the wait for one node.
	ReadyTimeout time.Duration
	// Subnet of the bridge, a /24.
	Subnet netip.Prefix
	// Progress receives human-readable progress lines. Nil discards them.
	Progress io.Writer
}

// DefaultConfig returns the Config for a Moot cluster in dir with the binaries in bin.
func DefaultConfig(dir, bin string) Config {
	return Config{
		Dir:             dir,
		Bin:             bin,
		Daemon:          []string{"moot", "up"},
		Port:            7443,
		TokenCommand:    []string{"moot", "token", "create"},
		CheckNode:       NodeReady,
		CheckOneCluster: OneCluster,
		ReadyTimeout:    5 * time.Minute,
		Subnet:          netip.MustParsePrefix("10.77.0.0/24"),
	}
}

// Validate returns the first error in c.
func (c Config) Validate() error {
	switch {
	case !filepath.IsAbs(c.Dir):
		return fmt.Errorf("testbed: directory %q is not absolute", c.Dir)
	case filepath.Clean(c.Dir) == "/":
		return errors.New("testbed: the directory is /")
	case !filepath.IsAbs(c.Bin):
		return fmt.Errorf("testbed: binary directory %q is not absolute", c.Bin)
	case c.Version != "" && !filepath.IsLocal(c.Version):
		return fmt.Errorf("testbed: version %q is not below the binary directory", c.Version)
	case len(c.Daemon) == 0:
		return errors.New("testbed: no daemon command")
	case !c.Subnet.Addr().Is4() || c.Subnet.Bits() != 24 || c.Subnet.Masked() != c.Subnet:
		return fmt.Errorf("testbed: subnet %s is not an IPv4 /24", c.Subnet)
	case !c.Standalone && (c.Port == 0 || len(c.TokenCommand) == 0):
		return errors.New("testbed: no port or token for joining")
	case c.Disk != 0 && (c.Disk < MinDisk || c.Disk > MaxDisk):
		return fmt.Errorf("testbed: disk of %d bytes: want %d to %d", c.Disk, int64(MinDisk), int64(MaxDisk))
	case c.ReadyTimeout <= 0:
		return errors.New("testbed: no timeout for becoming ready")
	}
	return c.Limits.valid()
}

// Cluster is a handle for the cluster in a directory. The cluster need not exist. Several processes
// may call its methods at once; changes are serialized.
type Cluster struct {
	cfg        Config
	progressMu sync.Mutex // guards Progress, because nodes are awaited concurrently
}

// New returns a handle. It has no side effects.
func New(cfg Config) (*Cluster, error) {
	if cfg.Progress == nil {
		cfg.Progress = io.Discard
	}
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	return &Cluster{cfg: cfg}, nil
}

func (c *Cluster) progress(format string, args ...any) {
	c.progressMu.Lock()
	defer c.progressMu.Unlock()
	_, _ = fmt.Fprintf(c.cfg.Progress, format+"\n", args...)
}

// Up creates a cluster of n nodes and waits until all are ready. It starts the first node, and then
// the others join it concurrently. On an existing cluster of n nodes it finishes an earlier Up. If
// a node does not become ready, the cluster is kept for inspection until Down.
func (c *Cluster) Up(ctx context.Context, n int) error {
	if os.Geteuid() != 0 {
		return errors.New("testbed needs root: namespaces, mounts and cgroups; run it with sudo")
	}
	if n < 1 || n > maxNodes {
		return fmt.Errorf("%d nodes: want 1 to %d", n, maxNodes)
	}
	if err := c.checkDaemon(); err != nil {
		return err
	}
	if err := os.MkdirAll(c.cfg.Dir, 0o755); err != nil {
		return fmt.Errorf("create cluster: %w", err)
	}
	s, err := c.create(ctx, n)
	if err != nil {
		return err
	}
	return c.startFirstTime(ctx, s)
}

// checkDaemon checks that the daemon's binary exists, before anything is created.
func (c *Cluster) checkDaemon() error {
	daemon := c.cfg.Daemon[0]
	if !filepath.IsAbs(daemon) {
		daemon = filepath.Join(c.cfg.Bin, c.cfg.Version, daemon)
	}
	if st, err := os.Stat(daemon); err != nil || st.Mode()&0o111 == 0 {
		return fmt.Errorf("no binary %s: run make build first", daemon)
	}
	return nil
}

// create creates the bridge and boots the nodes without their daemons, or adopts a matching
// cluster.
func (c *Cluster) create(ctx context.Context, n int) (*state, error) {
	l, err := lockFile(c.path("lock"))
	if err != nil {
		return nil, err
	}
	defer l.release()
	if s, err := c.load(); !errors.Is(err, ErrNoCluster) {
		if err != nil {
			return nil, err
		}
		return s, c.adopt(s, n)
	}
	s, err := c.newState()
	if err != nil {
		return nil, err
	}
	if err := c.save(s); err != nil {
		return nil, err
	}
	// All clusters on the host share the sysctl record. Our copy is saved in the state file before
	// anything can change the sysctls.
	if s.Sysctls, s.Cgroups, err = saveSysctls(s.ID, c.cfg.Dir, s.BootID); err != nil {
		return nil, err
	}
	if err := c.save(s); err != nil {
		return nil, err
	}
	if err := raiseInotify(); err != nil {
		return nil, err
	}
	if err := c.createBridge(s.Subnet); err != nil {
		return nil, err
	}
	for i := range n {
		node := &nodeState{
			Name: fmt.Sprintf("n%d", i+1),
			Addr: host(s.Subnet, firstNode+i),
			Args: c.cfg.DaemonArgs, Version: c.cfg.Version,
		}
		if c.cfg.Disk > 0 {
			node.Disk = &diskState{Bytes: c.cfg.Disk}
		}
		s.Nodes = append(s.Nodes, node)
	}
	for _, node := range s.Nodes {
		if err := c.boot(ctx, s, node); err != nil {
			return nil, err
		}
		c.progress("%s is on", node.Name)
	}
	return s, nil
}

func (c *Cluster) newState() (*state, error) {
	boot, err := bootID()
	if err != nil {
		return nil, err
	}
	id := make([]byte, 4)
	if _, err := rand.Read(id); err != nil {
		return nil, fmt.Errorf("name cluster: %w", err)
	}
	return &state{
		Version: stateVersion, ID: hex.EncodeToString(id), BootID: boot,
		Bin: c.cfg.Bin, Daemon: c.cfg.Daemon, Subnet: c.cfg.Subnet, Standalone: c.cfg.Standalone, Limits: c.cfg.Limits,
	}, nil
}

// adopt accepts an existing cluster if it matches the one that Up would create.
func (c *Cluster) adopt(s *state, n int) error {
	boot, err := bootID()
	if err != nil {
		return err
	}
	if boot != s.BootID {
		return fmt.Errorf("the cluster in %s did not survive a reboot of this machine: run testbed down first", c.cfg.Dir)
	}
	if len(s.Nodes) != n {
		return fmt.Errorf("%s has a cluster of %d nodes: run testbed down first, or use another --dir", c.cfg.Dir, len(s.Nodes))
	}
	for _, node := range s.Nodes {
		if !node.Init.alive() {
			return fmt.Errorf("%s of the cluster in %s is off: run testbed start %s, or testbed down first", node.Name, c.cfg.Dir, node.Name)
		}
	}
	c.progress("the nodes of %s are on already", c.cfg.Dir)
	return nil
}

// Down removes the cluster's processes, namespaces, mounts, cgroups, disks and logs, and restores
// the host's sysctls. It needs only the state file and is idempotent. Without a cluster it does
// nothing.
func (c *Cluster) Down(ctx context.Context) error {
	if _, err := os.Stat(c.path("state.json")); errors.Is(err, os.ErrNotExist) {
		return nil
	}
	l, err := lockFile(c.path("lock"))
	if err != nil {
		return err
	}
	s, err := c.load()
	if err == nil {
		err = c.destroy(ctx, s)
	}
	if errors.Is(err, ErrNoCluster) {
		err = nil // another Down was first
	}
	if err != nil {
		l.release()
		return err
	}
	if err := l.removeAndRelease(); err != nil {
		return err
	}
	_ = os.Remove(c.cfg.Dir) // stays if it contains other files
	return nil
}

func (c *Cluster) destroy(ctx context.Context, s *state) error {
	boot, err := bootID()
	if err != nil {
		return err
	}
	if boot == s.BootID {
		for _, n := range s.Nodes {
			if err := c.powerOff(ctx, s, n); err != nil {
				return err
			}
			if err := c.endDelay(ctx, s, n); err != nil {
				return err
			}
		}
		for _, r := range s.Registries {
			if err := r.Process.killAndWait(ctx, nil); err != nil {
				return err
			}
		}
		for _, m := range s.Machines {
			if err := m.Process.killAndWait(ctx, nil); err != nil {
				return err
			}
		}
		if err := removeCgroups(ctx, s.ID, ""); err != nil {
			return err
		}
		if err := c.removeBridge(); err != nil {
			return err
		}
		if err := restoreSysctls(s.ID, s.BootID, s.Sysctls, s.Cgroups); err != nil {
			return err
		}
	}
	if err := refuseMounts(c.cfg.Dir); err != nil {
		return err
	}
	for _, name := range []string{"nodes", "shared", "delays", "registries", "bridge.netns", "state.json"} {
		if err := os.RemoveAll(c.path(name)); err != nil {
			return fmt.Errorf("remove cluster: %w", err)
		}
	}
	return nil
}

// refuseMounts fails if a file system is mounted below dir, so that its files are not deleted.
func refuseMounts(dir string) error {
	b, err := os.ReadFile("/proc/self/mountinfo")
	if err != nil {
		return fmt.Errorf("list mounts: %w", err)
	}
	if dir, err = filepath.EvalSymlinks(dir); errors.Is(err, os.ErrNotExist) {
		return nil // a node that was wiped and not started
	} else if err != nil {
		return fmt.Errorf("list mounts: %w", err)
	}
	for line := range strings.Lines(string(b)) {
		if f := strings.Fields(line); len(f) > 4 && strings.HasPrefix(f[4], dir+"/") {
			return fmt.Errorf("remove %s: %s was not mounted by testbed: unmount it first", dir, f[4])
		}
	}
	return nil
}
