package preflight

import (
	"cmp"
	"context"
	"fmt"
	"path/filepath"

	"github.com/mootkube/moot/node/config"
	mootnet "github.com/mootkube/moot/node/net"
	"github.com/mootkube/moot/node/runtime"
)

// checkRuntime is the host check for the container runtime.
func checkRuntime(cfg config.Config) Finding {
	ctx := context.Background() // each call has its own timeout
	f := checkBinary("runc", "runc", Fail, "it starts containers")
	if cfg.ExternalRuntime() != "" {
		f = checkExternal(ctx, cfg)
	}
	if f.Severity != Fail {
		if wrong, hint := checkRuntimeChange(ctx, cfg); wrong != "" {
			f = Finding{Name: "runtime", Severity: Fail, Detail: wrong, Hint: hint}
		}
	}
	return f
}

func checkExternal(ctx context.Context, cfg config.Config) Finding {
	f := Finding{Name: "runtime", Severity: Fail}
	if cfg.ValidateRuntime() != nil {
		f.Detail = "not checked because the setting is invalid"
		return f
	}
	e, err := runtime.Describe(ctx, cfg.ExternalRuntime())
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
func checkRuntimeChange(ctx context.Context, cfg config.Config) (wrong, hint string) {
	before, now := runtime.LinkedRuntime(cfg.RuntimeSocket()), cfg.ExternalRuntime()
	if before == now {
		return "", ""
	}
	running := func(socket string) (int, error) {
		if socket == "" {
			return runtime.RunningPods(cfg.Containers())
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
