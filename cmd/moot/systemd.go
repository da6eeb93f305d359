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

// exitNotMember is the exit status of a daemon whose node is no longer a member. node/moot.service
// lists it, so systemd does not restart the daemon. It is EX_CONFIG from sysexits.h: an
// administrator must decide what to do with the machine.
const exitNotMember = 78

// stayStopped ends a daemon whose node is no longer a member and keeps systemd from restarting it.
// Older unit files restart on any exit status, so it also asks systemd to stop the service: systemd
// does not restart a service while a stop is queued. It must not wait for that stop, which waits
// for the daemon. service is empty if systemd did not start the daemon.
func stayStopped(ctx context.Context, cause error, service string) error {
	fmt.Fprintf(os.Stderr, "moot: %s\n", errorText(cause))
	if service != "" {
		if _, err := systemctl(context.WithoutCancel(ctx), "stop", "--no-block", service); err != nil {
			fmt.Fprintf(os.Stderr, "moot: stop %s yourself, or it may be started again: %v\n", service, err)
		}
	}
	return exitError(exitNotMember)
}

// defaultService is the installed name of node/moot.service.
const defaultService = "moot.service"

// serviceOf returns the systemd service whose main process is pid, or "". A daemon that was started
// by hand may be in the cgroup of an unrelated service.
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

// installedService returns the service that would start the daemon. It returns "" if there is none,
// or if it is disabled and inactive.
func installedService(ctx context.Context) string {
	if _, err := os.Stat("/run/systemd/system"); err != nil {
		return ""
	}
	if property(ctx, defaultService, "LoadState") != "loaded" {
		return ""
	}
	if property(ctx, defaultService, "UnitFileState") != "enabled" && property(ctx, defaultService, "ActiveState") == "inactive" {
		return ""
	}
	return defaultService
}

func property(ctx context.Context, unit, name string) string {
	out, err := systemctl(ctx, "show", "--property="+name, "--value", unit)
	if err != nil {
		return ""
	}
	return out
}

// systemctl runs systemctl and returns its output. On failure the error includes the output.
func systemctl(ctx context.Context, args ...string) (string, error) {
	out, err := exec.CommandContext(ctx, "systemctl", args...).CombinedOutput()
	text := strings.TrimSpace(string(out))
	if err != nil {
		return "", fmt.Errorf("systemctl %s: %w: %s", strings.Join(args, " "), err, text)
	}
	return text, nil
}

// unitOf extracts the service from the content of /proc/PID/cgroup, using the name=systemd or the
// unified hierarchy.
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
