package preflight

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/mootkube/moot/node/config"
)

func TestLimitByCgroup(t *testing.T) {
	mount := t.TempDir()
	for path, text := range map[string]string{
		"system.slice/memory.max":              "700\n",
		"system.slice/moot.service/memory.max": "max\n",
		"memory/memory.limit_in_bytes":         "9223372036854771712\n",
		"memory/small/memory.limit_in_bytes":   "300\n",
	} {
		path = filepath.Join(mount, path)
		if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, []byte(text), 0o644)); err != nil {
			t.Fatal(err)
		}
	}
	for groups, want := range map[string]uint64{
		"0::/system.slice/moot.service\n":       700,
		"0::/user.slice\n":                      1000,
		"5:cpu:/small\n4:memory:/\n0::/\n":      1000,
		"5:cpu:/\n4:memory:/small/moot\n0::/\n": 300,
		"0::/../..\n":                           1000,
		"garbage":                               1000,
	} {
		if got := limitByCgroup(1000, mount, groups); got != want {
			t.Errorf("%q: %d, want %d", groups, got, want)
		}
	}
}

func TestWeakHardwareIsAWarning(t *testing.T) {
	for what, c := range map[string]struct {
		got  Finding
		want Severity
	}{
		"a board with 1 GB": {memoryFinding(906 << 20), OK},
		"512 MB":            {memoryFinding(470 << 20), Warn},
		"an SD card":        {diskSpeedFinding(30*time.Millisecond, nil), OK},
		"a worn SD card":    {diskSpeedFinding(400*time.Millisecond, nil), Warn},
		"no permission":     {diskSpeedFinding(0, os.ErrPermission), OK},
	} {
		if c.got.Severity != c.want || (c.got.Hint != "") != (c.want == Warn) {
			t.Errorf("%s: %+v, want %s", what, c.got, c.want)
		}
	}
}

func TestDiskSpeedCheckLeavesNothing(t *testing.T) {
	dir := t.TempDir()
	if f := checkDiskSpeed(config.Config{DataDir: filepath.Join(dir, "not", "yet")}); f.Detail == "" {
		t.Errorf("no detail: %+v", f)
	}
	if left, err := os.ReadDir(dir); err != nil || len(left) > 0 {
		t.Errorf("left behind: %v, %v", left, err)
	}
}
