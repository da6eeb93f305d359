package fence

import (
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
)

func load(t *testing.T, dir string) State {
	t.Helper()
	s, err := Load(dir)
	must(t, err)
	return s
}

func TestLoad(t *testing.T) {
	boot := load(t, t.TempDir()).Boot
	empty, expired := State{Boot: boot}, State{Boot: boot, Armed: true}
	full := leased(ResetOff, revoked(pod("a")))
	full.Boot = boot
	// A fence outlives upgrades, so this format must not change.
	const fields = `"armed":true,"deadlineNs":60000000000,"reset":"off","pods":[{"uid":"a","identity":"default/a","cgroup":"a","revoked":true}]}`
	for _, c := range []struct {
		name, file string
		want       State
	}{
		{"this boot", `{"boot":"BOOT",` + fields, full},
		{"a newer version", `{"boot":"BOOT","added":1,` + fields, full},
		{"another boot", `{"boot":"other",` + fields, empty},
		{"empty", "", expired},
		{"zeros", "\x00\x00\x00", expired},
		{"truncated", `{"boot":"BOOT","armed":false,"po`, expired},
		{"wrong type", `{"boot":"BOOT","deadlineNs":9,"pods":1}`, expired},
		{"no boot ID", "null", expired},
	} {
		t.Run(c.name, func(t *testing.T) {
			dir := tree(t, map[string]string{stateFile: strings.ReplaceAll(c.file, "BOOT", boot)})
			if got := load(t, dir); !reflect.DeepEqual(got, c.want) {
				t.Errorf("got %+v, want %+v", got, c.want)
			}
			must(t, Save(dir, full))
			if got := load(t, dir); !reflect.DeepEqual(got, full) {
				t.Errorf("after saving: got %+v, want %+v", got, full)
			}
		})
	}
}

func TestFirstStart(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "run", "fence")
	s := load(t, dir)
	if s.Boot == "" || s.Armed || len(s.Pods) > 0 {
		t.Errorf("got %+v", s)
	}
	must(t, Save(dir, s))
}

func TestLoadReportsAReadError(t *testing.T) {
	dir := t.TempDir()
	must(t, os.Mkdir(filepath.Join(dir, stateFile), 0o700))
	if _, err := Load(dir); err == nil {
		t.Error("no error")
	}
}

func TestNoProblemWithoutAFence(t *testing.T) {
	if got := Problem(tree(t, map[string]string{problemFile: "of an earlier fence"})); got != "" {
		t.Errorf("got %q", got)
	}
}
