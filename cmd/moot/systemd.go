package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path"
	"strconv"
	"strings"
)

// exitNotMember is the exit status of a daemon whose node is no longer a member of
// its cluster. node/moot.service names it, and systemd leaves the daemon stopped.
// It is EX_CONFIG of sysexits.h: somebody has to decide what becomes of this
// machine.
const exitNotMember = 78

// stayStopped ends a daemon whose node is no longer a member, so that it stays
// stopped. An older unit file does not name the exit status and restarts the daemon
// whatever it ends with, so systemd is asked to stop the service as well: it
// restarts nothing that ends while a stop is queued. The daemon does not wait for
// the stop, which waits for the daemon. service is empty if systemd did not start it.
func stayStopped(ctx context.Context, cause error, service string) error {
	fmt.Fprintf(os.Stderr, "moot: %s\n", errorText(cause))
	if service != "" {
		if _, err := systemctl(context.WithoutCancel(ctx), "stop", "--no-block", service); err != nil {
			fmt.Fprintf(os.Stderr, "moot: stop %s yourself, or it may be started again: %v\n", service, err)
		}
	}
	return exitError(exitNotMember)
}

// usualService is what node/moot.service is installed as.
const usualService = "moot.service"

// serviceOf is the systemd service whose main process is pid, empty if there is
// none. A daemon that was started by hand may sit in the cgroup of some other
// service.
func serviceOf(ctx context.Context, pid int) string {
	cgroups, err := os.ReadFile(fmt.Sprintf("/proc/%d/cgroup", pid))
	if err != nil {
		return ""
	}
	unit := unitOf(string(cgroups))
	if unit == "" || property(ctx, unit, "MainPID") != strconv.Itoa(pid) {
		return ""
	}
	return unit
}

// installedService is the service that would start the daemon, empty if there is
// none or it does not start at boot and does not run.
func installedService(ctx context.Context) string {
	if _, err := os.Stat("/run/systemd/system"); err != nil {
		return ""
	}
	if property(ctx, usualService, "LoadState") != "loaded" {
		return ""
	}
	if property(ctx, usualService, "UnitFileState") != "enabled" && property(ctx, usualService, "ActiveState") == "inactive" {
		return ""
	}
	return usualService
}

func property(ctx context.Context, unit, name string) string {
	out, err := systemctl(ctx, "show", "--property="+name, "--value", unit)
	if err != nil {
		return ""
	}
	return out
}

// systemctl returns what it prints; the error has that too.
func systemctl(ctx context.Context, args ...string) (string, error) {
	out, err := exec.CommandContext(ctx, "systemctl", args...).CombinedOutput() //nolint:gosec // fixed arguments but for the names of services
	text := strings.TrimSpace(string(out))
	if err != nil {
		return "", fmt.Errorf("systemctl %s: %w: %s", strings.Join(args, " "), err, text)
	}
	return text, nil
}

// unitOf reads the service out of /proc/PID/cgroup, where systemd has a
// hierarchy of its own or the only one.
func unitOf(cgroups string) string {
	for line := range strings.Lines(cgroups) {
		fields := strings.SplitN(strings.TrimSpace(line), ":", 3)
		if len(fields) != 3 || fields[1] != "" && fields[1] != "name=systemd" {
			continue
		}
		if unit := path.Base(fields[2]); strings.HasSuffix(unit, ".service") {
			return unit
		}
	}
	return ""
}
