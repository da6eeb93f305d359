package net

import (
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/containernetworking/cni/libcni"
)

// TestChooseConflist checks what the container runtime finds when other programs have files in the
// shared directory.
func TestChooseConflist(t *testing.T) {
	const (
		ours   = `{"cniVersion":"1.1.0","name":"moot","plugins":[{"type":"moot"}]}`
		old    = `{"cniVersion":"0.3.1","name":"cbr0","plugins":[{"type":"flannel"}]}`
		multus = `{"cniVersion":"0.3.1","name":"multus-cni-network","type":"multus-shim","clusterNetwork":"/host/etc/cni/net.d/10-moot.conflist"}`
		thin   = `{"cniVersion":"0.3.1","name":"multus-cni-network","type":"multus","delegates":[` + ours + `]}`
		astray = `{"cniVersion":"0.3.1","name":"multus-cni-network","type":"multus-shim","clusterNetwork":"/host/etc/cni/net.d/05-flannel.conflist"}`
	)
	for name, test := range map[string]struct {
		others map[string]string
		used   string
		unused []string
	}{
		"alone":                     {nil, "10-moot.conflist", nil},
		"an old plugin":             {map[string]string{"05-flannel.conflist": old}, "10-moot.conflist", []string{"05-flannel.conflist"}},
		"one that comes later":      {map[string]string{"87-podman.conflist": old}, "10-moot.conflist", nil},
		"one that is broken":        {map[string]string{"00-x.conf": "{"}, "10-moot.conflist", []string{"00-x.conf"}},
		"Multus":                    {map[string]string{"00-multus.conf": multus, "05-flannel.conflist": old}, "00-multus.conf", []string{"05-flannel.conflist"}},
		"Multus without its daemon": {map[string]string{"00-multus.conf": thin}, "00-multus.conf", nil},
		"Multus for another":        {map[string]string{"00-multus.conf": astray}, "10-moot.conflist", []string{"00-multus.conf"}},
	} {
		t.Run(name, func(t *testing.T) {
			shared := t.TempDir()
			cfg := DefaultConfig()
			cfg.CNIConfFile, cfg.RuntimeConfDir = filepath.Join(shared, "10-moot.conflist"), filepath.Join(t.TempDir(), "cni")
			write := func(name, data string) {
				if err := os.WriteFile(filepath.Join(shared, name), []byte(data), 0o600); err != nil {
					t.Fatal(err)
				}
			}
			write("10-moot.conflist", ours)
			check := func(used string, unused []string) {
				t.Helper()
				got, err := cfg.chooseConflist()
				if err != nil {
					t.Fatal(err)
				}
				for i, file := range got {
					got[i] = filepath.Base(file)
				}
				if !slices.Equal(got, unused) {
					t.Errorf("reported %q, want %q", got, unused)
				}
				found, err := libcni.ConfFiles(cfg.RuntimeConfDir, []string{".conf", ".conflist", ".json"})
				if err != nil || len(found) != 1 || filepath.Base(found[0]) != used {
					t.Errorf("the runtime finds %q, want %s; %v", found, used, err)
				}
			}
			for name, data := range test.others {
				write(name, data)
			}
			check(test.used, test.unused)
			for name := range test.others {
				if err := os.Remove(filepath.Join(shared, name)); err != nil {
					t.Fatal(err)
				}
			}
			check("10-moot.conflist", nil)
		})
	}
}

// TestOthersConflistsStay checks that other programs' files stay when the container runtime reads
// the shared directory.
func TestOthersConflistsStay(t *testing.T) {
	shared := t.TempDir()
	cfg := DefaultConfig()
	cfg.CNIConfFile, cfg.RuntimeConfDir = filepath.Join(shared, "10-moot.conflist"), shared
	names := []string{"05-flannel.conflist", "10-moot.conflist", "87-podman.conflist"}
	for _, name := range names {
		if err := os.WriteFile(filepath.Join(shared, name), []byte(`{"plugins":[{"type":"x"}]}`), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	first, err := cfg.chooseConflist()
	if err != nil || !slices.Equal(first, []string{filepath.Join(shared, names[0])}) {
		t.Errorf("reported %q, %v; want %s", first, err, names[0])
	}
	if err := cfg.emptyRuntimeConfDir(""); err != nil {
		t.Error(err)
	}
	if left, err := os.ReadDir(shared); err != nil || len(left) != len(names) {
		t.Errorf("want all files to remain, got %v, %v", left, err)
	}
}

// TestReserveConflist covers a node's first start and a restart.
func TestReserveConflist(t *testing.T) {
	cfg := DefaultConfig()
	cfg.CNIConfFile = filepath.Join(t.TempDir(), "net.d", "10-moot.conflist")
	if err := cfg.ReserveConflist(); err != nil {
		t.Fatal(err)
	}
	if !refersTo(cfg.CNIConfFile, cfg.CNIConfFile) || len(ConfiguredClusters(cfg.CNIConfFile)) > 0 {
		t.Error("the file does not keep pods waiting for this node's network")
	}
	if err := os.WriteFile(cfg.CNIConfFile, []byte("known"), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := cfg.ReserveConflist(); err != nil {
		t.Fatal(err)
	}
	if data, err := os.ReadFile(cfg.CNIConfFile); string(data) != "known" {
		t.Errorf("an existing configuration was changed to %s, %v", data, err)
	}
}
