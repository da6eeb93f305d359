package testbed

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// boot creates a node's cgroups, its init in new namespaces, and its link. The init gets its
// configuration only after it has been recorded in the state.
func (c *Cluster) boot(ctx context.Context, s *state, n *nodeState) error {
	dir := c.path("nodes", n.Name)
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return fmt.Errorf("boot %s: %w", n.Name, err)
	}
	disk := ""
	if n.Disk != nil {
		if err := c.makeDisk(ctx, n); err != nil {
			return fmt.Errorf("boot %s: %w", n.Name, err)
		}
		disk = c.diskFile(n.Name)
	}
	if err := createCgroups(s.ID, n.Name); err != nil {
		return fmt.Errorf("boot %s: %w", n.Name, err)
	}
	in, out, err := c.spawnInit(s, n, dir)
	if err != nil {
		return fmt.Errorf("boot %s: %w", n.Name, err)
	}
	defer func() { _, _ = in.Close(), out.Close() }()
	n.Paused = false
	n.Boots++
	if err := c.save(s); err != nil {
		return err
	}
	if err := moveProcess(s.ID, n.Name, leafInit, n.Init.PID); err != nil {
		return fmt.Errorf("boot %s: %w", n.Name, err)
	}
	hs, err := hierarchies()
	if err != nil {
		return err
	}
	for _, h := range hs {
		// From here on, the node's root cgroup is an inner cgroup.
		if h.V2 {
			if err := delegate(h.node(s.ID, n.Name)); err != nil {
				return fmt.Errorf("boot %s: %w", n.Name, err)
			}
		}
	}
	if err := s.Limits.apply(s.ID, n.Name); err != nil {
		return fmt.Errorf("boot %s: %w", n.Name, err)
	}
	if err := c.plug(n.Name, n.Addr, s.Subnet, n.Init.PID, n.Link); err != nil {
		return fmt.Errorf("boot %s: %w", n.Name, err)
	}
	if err := json.NewEncoder(in).Encode(bootConfig{
		Name: n.Name, Dir: dir, Disk: disk, Bin: s.Bin, Shared: c.Shared(), MachineID: machineID(s.ID, n.Name),
		Files: c.etcFiles(s), Cgroups: hs, Memory: s.Limits.Memory,
	}); err != nil {
		return fmt.Errorf("boot %s: %w", n.Name, err)
	}
	if err := in.Close(); err != nil {
		return fmt.Errorf("boot %s: %w", n.Name, err)
	}
	_ = out.SetReadDeadline(time.Now().Add(time.Minute))
	if answer, err := io.ReadAll(out); err != nil || string(answer) != "ok" {
		said, _ := os.ReadFile(filepath.Join(dir, "init.log"))
		return errors.Join(fmt.Errorf("boot %s: init did not come up: %s", n.Name, strings.TrimSpace(string(said))), err, ctx.Err())
	}
	if n.Disk != nil {
		return applyDisk(s, n)
	}
	return nil
}

// spawnInit starts a node's init in new namespaces and returns the pipes to and from it. It starts
// in the node's root cgroup, which so becomes the root of its cgroup namespace.
func (c *Cluster) spawnInit(s *state, n *nodeState, dir string) (in, out *os.File, err error) {
	logFile, err := os.OpenFile(filepath.Join(dir, "init.log"), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o644)
	if err != nil {
		return nil, nil, err
	}
	defer func() { _ = logFile.Close() }()
	inR, inW, err := os.Pipe()
	if err != nil {
		return nil, nil, err
	}
	defer func() { _ = inR.Close() }()
	outR, outW, err := os.Pipe()
	if err != nil {
		return nil, nil, errors.Join(err, inW.Close())
	}
	defer func() { _ = outW.Close() }()
	pid, err := inThread(func() (int, error) {
		cgroupDir, err := enterThread(s.ID, n.Name, "")
		if err != nil {
			return 0, err
		}
		attr := &syscall.SysProcAttr{
			Setsid: true,
			Cloneflags: unix.CLONE_NEWNS | unix.CLONE_NEWPID | unix.CLONE_NEWUTS |
				unix.CLONE_NEWIPC | unix.CLONE_NEWNET,
			Unshareflags: unix.CLONE_NEWCGROUP,
		}
		if cgroupDir != nil {
			defer func() { _ = cgroupDir.Close() }()
			attr.UseCgroupFD, attr.CgroupFD = true, int(cgroupDir.Fd())
		}
		return syscall.ForkExec(cmp.Or(c.cfg.Init, "/proc/self/exe"), []string{initName}, &syscall.ProcAttr{
			Dir:   "/",
			Env:   []string{"PATH=" + n.path(), "GOMAXPROCS=1", "GOGC=50"},
			Files: []uintptr{inR.Fd(), outW.Fd(), logFile.Fd()},
			Sys:   attr,
		})
	})
	if err == nil {
		n.Init, err = identify(pid)
	}
	if err != nil {
		return nil, nil, errors.Join(fmt.Errorf("start init: %w", err), inW.Close(), outR.Close())
	}
	return inW, outR, nil
}

// machineID returns the node's permanent machine ID.
func machineID(cluster, node string) string {
	sum := sha256.Sum256([]byte(cluster + "/" + node))
	return hex.EncodeToString(sum[:16])
}

// etcFiles returns the files in /etc that name the cluster's machines. The resolver is the bridge,
// which runs no DNS server, so external lookups fail fast.
func (c *Cluster) etcFiles(s *state) map[string]string {
	var hosts strings.Builder
	hosts.WriteString("127.0.0.1 localhost\n::1 localhost ip6-localhost\n")
	for _, n := range s.Nodes {
		_, _ = fmt.Fprintf(&hosts, "%s %s\n", n.Addr, n.Name)
	}
	for i := range maxRegistries {
		_, _ = fmt.Fprintf(&hosts, "%s %s\n", host(s.Subnet, firstRegistry+i), registryHost(i))
	}
	return map[string]string{
		"hosts":       hosts.String(),
		"resolv.conf": fmt.Sprintf("nameserver %s\noptions timeout:1 attempts:1\n", host(s.Subnet, 1)),
	}
}

// startDaemon runs the daemon on a node that is on, with env added to its
// environment.
func (c *Cluster) startDaemon(s *state, n *nodeState, env ...string) error {
	logFile, err := os.OpenFile(c.daemonLog(n.Name), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o644)
	if err != nil {
		return fmt.Errorf("start %s: %w", n.Name, err)
	}
	defer func() { _ = logFile.Close() }()
	argv := slices.Concat(s.Daemon, []string{"--data-dir", dataDir, "--node-name", n.Name})
	if n.Link != linkBare { // a bare node does not have this address
		argv = append(argv, "--node-ip", n.Addr.String())
	}
	argv = append(argv, n.Args...)
	_, err = ask(n.Init, request{Op: opStart, Argv: argv, Env: slices.Concat(n.env(), env)}, logFile)
	if err != nil {
		return fmt.Errorf("start %s: %w", n.Name, err)
	}
	return nil
}

// UseDaemon replaces the daemon's command for future starts. The flags are appended to it.
func (c *Cluster) UseDaemon(argv ...string) error {
	return c.locked(func(s *state) error {
		s.Daemon = argv
		return c.save(s)
	})
}

func (c *Cluster) daemonLog(node string) string { return c.path("nodes", node, "moot.log") }

const (
	machinePath = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
	kubeconfig  = dataDir + "/kubeconfig"
)

// path returns the node's PATH.
func (n *nodeState) path() string {
	return shutdownBin + ":" + filepath.Join(binDir, n.Version) + ":" + machinePath
}

// env returns the node's environment. It inherits nothing, so the host's proxy or kubeconfig cannot
// leak in.
func (n *nodeState) env() []string {
	return []string{"PATH=" + n.path(), "HOME=/root", "LANG=C.UTF-8", "KUBECACHEDIR=/var/cache/kubectl"}
}

// WaitReady waits until the node's daemon has reported ready and the node check passes. It fails if
// the daemon exits first.
func (c *Cluster) WaitReady(ctx context.Context, node string) error {
	s, err := c.load()
	if err != nil {
		return err
	}
	n, err := s.node(node)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeoutCause(ctx, c.cfg.ReadyTimeout,
		fmt.Errorf("not ready after %s", c.cfg.ReadyTimeout))
	defer cancel()
	said := ""
	err = poll(ctx, 50*time.Millisecond, "wait for "+node, func() (bool, error) {
		st, err := ask(n.Init, request{Op: opStatus}, nil)
		if st.Text != said {
			said = st.Text
			c.progress("%s: %s", node, said)
		}
		switch {
		case err != nil:
			return false, err
		case st.PID == 0:
			return false, fmt.Errorf("its daemon has exited: %s", st.Exit)
		case !st.Ready || c.cfg.CheckNode == nil:
			return st.Ready, nil
		}
		return c.cfg.CheckNode(ctx, c, node)
	})
	if err != nil {
		if cause := context.Cause(ctx); cause != nil {
			err = fmt.Errorf("wait for %s: %w", node, cause)
		}
		return fmt.Errorf("%w; the last lines of %s:\n%s", err, c.daemonLog(node), tail(c.daemonLog(node), 20))
	}
	if n.Member {
		return nil
	}
	return c.withNode(node, func(s *state, n *nodeState) error {
		n.Member = true
		return c.save(s)
	})
}

// NodeReady asks the node's own API whether the node is Ready.
func NodeReady(ctx context.Context, c *Cluster, node string) (bool, error) {
	var out strings.Builder
	ctx, cancel := context.WithTimeout(ctx, 20*time.Second)
	defer cancel()
	code, err := c.Exec(ctx, node, Command{
		Argv: []string{"moot", "kubectl", "--server=https://127.0.0.1:6443", "get", "node", node, "-o",
			`jsonpath={.status.conditions[?(@.type=="Ready")].status}`},
		Stdout: &out,
	})
	if _, missing := errors.AsType[*exec.Error](err); missing {
		return false, err
	}
	return code == 0 && out.String() == "True", nil
}

// tail returns the last lines of a file.
func tail(file string, lines int) string {
	b, err := os.ReadFile(file)
	if errors.Is(err, fs.ErrNotExist) {
		return ""
	}
	if err != nil {
		return err.Error()
	}
	all := strings.Split(strings.TrimRight(string(b), "\n"), "\n")
	return strings.Join(all[max(0, len(all)-lines):], "\n")
}
