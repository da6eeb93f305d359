package testbed

import (
	"strings"
	"testing"
)

// lastWords records, when it gets SIGTERM, the machine's state and whether the daemon still runs.
const lastWords = `trap 'echo $(systemctl is-system-running) $(cat /sys/fs/cgroup/moot/cgroup.procs /sys/fs/cgroup/*/moot/cgroup.procs | grep -vx $(cat /run/pod.pid)) >/var/last-words; exit' TERM
touch /run/listening
sleep infinity & wait`

func testShutdown(t *testing.T, c *Cluster) {
	if out, _ := on(t, c, "n3", "systemctl is-system-running"); strings.Contains(out, "stopping") {
		t.Errorf("before the shutdown, systemctl says %q", out)
	}
	mustOn(t, c, "n3", "cat >/run/last-words <<'END'\n"+lastWords+"\nEND\n"+
		"setsid sh /run/last-words </dev/null >/dev/null 2>&1 &\nuntil [ -e /run/listening ]; do sleep 0.01; done")
	if err := c.Shutdown(t.Context(), "n3"); err != nil {
		t.Fatal(err)
	}
	if err := c.Shutdown(t.Context(), "n3"); err == nil || !strings.Contains(err.Error(), "off") {
		t.Errorf("shutdown of a node that is off: %v", err)
	}
	if err := c.Start(t.Context(), "n3"); err != nil {
		t.Fatal(err)
	}
	if out := strings.TrimSpace(mustOn(t, c, "n3", "cat /var/last-words")); out != "stopping" {
		t.Errorf("the state and the daemon's processes when the others got SIGTERM: %q", out)
	}
	if out, _ := on(t, c, "n3", "systemctl is-system-running"); strings.Contains(out, "stopping") {
		t.Errorf("after the boot, systemctl says %q", out)
	}
}
