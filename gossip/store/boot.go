package store

import (
	"bytes"
	"crypto/rand"
	"os"
	"strings"
	"time"
)

// bootID identifies the machine's current boot, in case the run file survives a reboot.
func bootID() string {
	b, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil || len(b) == 0 {
		return rand.Text() // unknown: treat every start as a new boot
	}
	return string(b)
}

// machineUptime returns Boot and Uptime for [Config]. It returns zero values if they are unknown or
// may differ between processes.
func machineUptime() (boot string, uptime func() time.Duration) {
	offsets, err := os.ReadFile("/proc/self/timens_offsets")
	if err == nil && bytes.ContainsAny(offsets, "123456789") {
		return "", nil // in a time namespace; the next start may be in a different one
	}
	if _, ok := sinceBoot(); !ok {
		return "", nil
	}
	return strings.TrimSpace(bootID()), func() time.Duration {
		now, _ := sinceBoot() // cannot fail, since it worked above
		return now
	}
}
