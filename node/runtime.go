package node

import (
	"cmp"
	"context"
	"fmt"
	"path/filepath"
	"strings"

	mootnet "github.com/mootkube/moot/node/net"
	"github.com/mootkube/moot/node/runtime"
)

// externalRuntime returns the socket of the configured external container runtime, or "" for the
// embedded containerd.
func (c *Config) externalRuntime() string {
	if c.RuntimeEndpoint == "" {
		return ""
	}
	socket := filepath.Clean(strings.TrimPrefix(c.RuntimeEndpoint, "unix:"))
	if dir, err := filepath.EvalSymlinks(filepath.Dir(socket)); err == nil && filepath.IsAbs(socket) {
		socket = filepath.Join(dir, filepath.Base(socket)) // /var/run is /run, for instance
	}
	return socket
}

func (c *Config) validateRuntime() error {
	socket := c.externalRuntime()
	switch {
	case socket == "":
		return nil
	case !filepath.IsAbs(socket):
		return fmt.Errorf("--container-runtime-endpoint %q: must be a unix socket, such as unix:///run/containerd/containerd.sock", c.RuntimeEndpoint)
	case socket == c.RuntimeSocket():
		return fmt.Errorf("--container-runtime-endpoint %s: this is the daemon's own socket; omit the setting to use it", c.RuntimeEndpoint)
	}
	return nil
}

// containers returns the paths of the embedded containerd.
func (c *Config) containers() runtime.Config {
	cfg := runtime.DefaultConfig()
	cfg.DataDir, cfg.StateDir, cfg.Socket = c.DataDir, c.StateDir, c.RuntimeSocket()
	return cfg
}

// checkRuntime is the host check for the container runtime.
func checkRuntime(cfg Config) Finding {
	ctx := context.Background() // each call has its own timeout
	f := checkBinary("runc", "runc", Fail, "it starts containers")
	if cfg.externalRuntime() != "" {
		f = checkExternal(ctx, cfg)
	}
	if f.Severity != Fail {
		if wrong, hint := checkRuntimeChange(ctx, cfg); wrong != "" {
			f = Finding{Name: "runtime", Severity: Fail, Detail: wrong, Hint: hint}
		}
	}
	return f
}

func checkExternal(ctx context.Context, cfg Config) Finding {
	f := Finding{Name: "runtime", Severity: Fail}
	if cfg.validateRuntime() != nil {
		f.Detail = "not checked because the setting is invalid"
		return f
	}
	e, err := runtime.Describe(ctx, cfg.externalRuntime())
	if err != nil {
		f.Detail = err.Error()
		return f
	}
	f.Detail = fmt.Sprintf("%s at %s", e, e.Socket)
	networks := filepath.Dir(mootnet.DefaultConfig().CNIConfFile)
	switch {
	case cfg.Network != mootnet.ModeNone && filepath.Clean(e.CNIConfDir) != networks:
		f.Detail += " looks for pod networks in " + e.CNIConfDir
		f.Hint = fmt.Sprintf("set conf_dir = %q in its configuration, and restart it", networks)
	case e.NoLoopback:
		f.Detail += " lacks the network plugin loopback in " + e.CNIBinDir
		f.Hint = "install the package containernetworking-plugins; Debian puts it in /usr/lib/cni, so set bin_dir to that in containerd's configuration"
	case e.Outdated:
		f.Severity = Warn
		f.Hint = "it works, but Kubernetes 1.38 will need a runtime that reports its cgroup driver, as containerd 2.0 does"
	default:
		f.Severity = OK
	}
	return f
}

// checkRuntimeChange rejects a change of runtime while pods run in the old or the new one. Pods in
// the old runtime would keep running beside their replacements. The kubelet would kill the pods in
// the new runtime, which someone else started.
func checkRuntimeChange(ctx context.Context, cfg Config) (wrong, hint string) {
	before, now := runtime.LinkedRuntime(cfg.RuntimeSocket()), cfg.externalRuntime()
	if before == now {
		return "", ""
	}
	running := func(socket string) (int, error) {
		if socket == "" {
			return runtime.RunningPods(cfg.containers())
		}
		return runtime.External{Socket: socket}.RunningPods(ctx)
	}
	if pods, err := running(before); pods > 0 || err != nil {
		hint = "reboot this machine, or run: systemctl stop moot && moot reset --keep-data && systemctl enable --now moot"
		before = cmp.Or(before, "containerd inside the daemon")
		if err != nil {
			return fmt.Sprintf("cannot tell whether pods still run in %s, which this node used: %v", before, err), hint
		}
		return fmt.Sprintf("%d pods still run in %s, which this node used", pods, before), hint
	}
	if pods, err := running(now); pods > 0 || err != nil {
		return fmt.Sprintf("%d pods that are not this node's run in %s, and would be killed", pods, now), "remove all its pods with crictl rmp -fa, or reboot this machine"
	}
	return "", ""
}

// externalRuntimeComponent prepares an external runtime, which is already running, for this node.
func (n *Node) externalRuntimeComponent(ctx context.Context, cfg runtime.Config) (component, error) {
	var err error
	if n.external, err = runtime.Describe(ctx, n.cfg.externalRuntime()); err != nil {
		return component{}, err
	}
	return component{name: "container runtime", stopWithin: quickStop, run: func(ctx context.Context, ready func()) error {
		err := n.external.Prepare(ctx, cfg)
		if err == nil && n.cfg.Network != mootnet.ModeNone {
			network := mootnet.DefaultConfig()
			err = network.ReserveConflist()
		}
		if ctx.Err() != nil {
			return nil
		}
		if err != nil {
			return err
		}
		ready()
		<-ctx.Done()
		return nil
	}}, nil
}

func (n *Node) runtimeComponent(ctx context.Context, r *replica) (component, error) {
	cfg := runtime.DefaultConfig()
	cfg.Log, cfg.Version = n.log, Version
	cfg.DataDir, cfg.StateDir, cfg.Socket = n.cfg.DataDir, n.cfg.StateDir, n.cfg.RuntimeSocket()
	cfg.RegistryDirs, cfg.Peers = []string{n.cfg.RegistryDir}, r.images
	cfg.SystemdCgroup = n.systemdCgroup()
	if !runtime.HasHelper() {
		cfg.Helper = n.cfg.Program
	}
	if n.cfg.externalRuntime() != "" {
		return n.externalRuntimeComponent(ctx, cfg)
	}
	if n.cfg.Network != mootnet.ModeNone {
		cfg.CNIConfDir = n.cfg.cniConfDir()
	}
	containerd, err := runtime.New(cfg)
	if err != nil {
		return component{}, err
	}
	return component{name: "containerd", stopWithin: slowStop, run: untilReady(containerd.Run, containerd.Ready())}, nil
}

// helperProgram returns the path of the helper binary, which the runtime component installs.
func (n *Node) helperProgram() string {
	return filepath.Join(cmp.Or(n.external.CNIBinDir, runtime.DefaultConfig().CNIBinDir), "moot")
}

func (n *Node) systemdCgroup() bool {
	if n.external.CgroupDriver != "" {
		return n.external.CgroupDriver == "systemd"
	}
	return n.cfg.CgroupDriver == "systemd" || n.cfg.CgroupDriver == "auto" && runtime.SystemdCgroups()
}
