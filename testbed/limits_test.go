package testbed

import (
	"strings"
	"testing"
)

func TestLimits(t *testing.T) {
	c := up(t, 1, func(cfg *Config) { cfg.Limits = Limits{Memory: 256 << 20, MilliCPU: 1500, Weight: 2} })
	check := func() {
		t.Helper()
		if got := mustOn(t, c, "n1", "awk '/MemTotal/ { print $2 }' /proc/meminfo"); got != "262144" {
			t.Errorf("the node has %s kB of memory", got)
		}
		got, _ := on(t, c, "n1", "cd /sys/fs/cgroup; cat memory.max memory/memory.limit_in_bytes cpu.max cpu/cpu.cfs_quota_us 2>/dev/null")
		if !strings.HasPrefix(got, "268435456\n150000") {
			t.Errorf("the node's cgroup has the limits %q", got)
		}
	}
	check()
	if err := c.Crash(t.Context(), "n1"); err != nil {
		t.Fatal(err)
	}
	if err := c.Start(t.Context(), "n1"); err != nil {
		t.Fatal(err)
	}
	check()
}

func TestInvalidLimits(t *testing.T) {
	for _, l := range []Limits{{Memory: 512}, {Memory: -1}, {MilliCPU: 1}, {MilliCPU: -1}, {Weight: -1}} {
		cfg := DefaultConfig("/bed", "/bin")
		cfg.Limits = l
		if cfg.Validate() == nil {
			t.Errorf("%+v was accepted", l)
		}
	}
}
