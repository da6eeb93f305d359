package preflight

import (
	"os"
	"os/exec"
	"runtime"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/mootkube/moot/node/config"
)

// A chain that drops pod traffic is reported before the node starts.
func TestCheckFirewall(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
	runtime.LockOSThread() // never unlocked: the thread ends with the test, and its namespace with it
	if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
		t.Skipf("no network namespace: %v", err)
	}
	if f := checkFirewall(config.Default()); f.Severity != OK || f.Detail != "lets pods pass" {
		t.Errorf("without a firewall: %+v", f)
	}
	rules := "add table inet filter; add chain inet filter input { type filter hook input priority filter; policy drop; }"
	if out, err := exec.CommandContext(t.Context(), "nft", rules).CombinedOutput(); err != nil {
		t.Skipf("nft: %v: %s", err, out)
	}
	if f := checkFirewall(config.Default()); !strings.Contains(f.Detail, "inet filter input (policy drop)") {
		t.Errorf("with a firewall that drops packets: %+v", f)
	}
}
