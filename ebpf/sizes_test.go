package ebpf

import (
	"errors"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"testing"

	"github.com/cilium/ebpf"
)

func TestSizeFactor(t *testing.T) {
	const mib = 1 << 20
	for memory, want := range map[uint64]uint32{
		0: 1, 256 * mib: 1, 1023 * mib: 1, 1024 * mib: 1, 1025 * mib: 2, 1980 * mib: 2, 3900 * mib: 4,
		7900 * mib: 8, 8192 * mib: 8, 16384 * mib: 8, 1 << 50: 8,
	} {
		if got := sizeFactor(memory); got != want {
			t.Errorf("%d MiB: %d, want %d", memory/mib, got, want)
		}
	}
}

// A node with a cgroup limit gets the maps of a machine of that size.
func TestLimitSizesMaps(t *testing.T) {
	spec, err := loadSock()
	if err != nil {
		t.Fatal(err)
	}
	perGiB := spec.Maps["moot_services"].MaxEntries
	if err := setSizes(spec, t.TempDir(), 900<<20); err != nil {
		t.Fatal(err)
	}
	if got := spec.Maps["moot_services"].MaxEntries; got != perGiB {
		t.Errorf("%d entries, want %d", got, perGiB)
	}
}

// sizedMaps must list every map that the C sources size per GiB.
func TestSizedMapsAreThoseOfTheSources(t *testing.T) {
	var named []string
	for _, source := range []string{"maps.h", "conntrack.h", "packet.h", "sock.c", "policy.h"} {
		text, err := os.ReadFile(filepath.Join("bpf", source))
		if err != nil {
			t.Fatal(err)
		}
		for _, m := range regexp.MustCompile(`max_entries, PER_GIB\(\d+\)[^}]*\} (\w+) SEC`).FindAllStringSubmatch(string(text), -1) {
			named = append(named, m[1])
		}
	}
	slices.Sort(named)
	want := slices.Sorted(slices.Values(sizedMaps[:]))
	if !slices.Equal(named, want) {
		t.Errorf("the C sources size %v, but sizedMaps lists %v", named, want)
	}
}

// A pinned map is adopted with its size and content, even if this machine's memory suggests another
// size. New maps are sized by the memory.
func TestPinnedMapsKeepTheirSize(t *testing.T) {
	cfg, in := inNode(t)
	if !in {
		return
	}
	spec, err := loadSock()
	if err != nil {
		t.Fatal(err)
	}
	small := spec.Maps["moot_affinity"].Copy()
	small.MaxEntries = 1000
	m, err := ebpf.NewMap(small)
	if err != nil {
		t.Fatal(err)
	}
	key, value := affinityKey{ID: 1 << 30}, affinity{Seen: 7}
	pin := filepath.Join(cfg.Pins, "moot_affinity")
	if err := errors.Join(os.MkdirAll(cfg.Pins, 0o700), m.Pin(pin), m.Put(key, value), m.Close()); err != nil {
		t.Fatal(err)
	}
	b := openNode(t, cfg)
	var is affinity
	if err := b.coll.Maps["moot_affinity"].Lookup(key, &is); err != nil || is != value {
		t.Errorf("the entry in the adopted map of a different size: %+v, %v", is, err)
	}
	packets, err := loadPacket()
	if err != nil {
		t.Fatal(err)
	}
	fresh := t.TempDir()
	if err := errors.Join(setSizes(spec, fresh, 0), setSizes(packets, fresh, 0), b.Resync(shop())); err != nil {
		t.Fatal(err)
	}
	for _, name := range sizedMaps {
		if name == "moot_conns" {
			continue // recreated by each process
		}
		m, want := b.coll.Maps[name], spec.Maps[name]
		if name == "moot_flows" {
			m, want = b.packets.coll.Maps[name], packets.Maps[name]
		}
		if name == "moot_affinity" {
			want = small
		}
		if m.MaxEntries() != want.MaxEntries || m.MaxEntries() < 1000 {
			t.Errorf("%s: capacity is %d entries, want %d", name, m.MaxEntries(), want.MaxEntries)
		}
	}
	if err := errors.Join(b.Close(), Remove(cfg)); err != nil {
		t.Fatal(err)
	}
}

// A map that is recreated because another map's layout changed gets a new size.
func TestRecreatedMapsAreResized(t *testing.T) {
	cfg, in := inNode(t)
	if !in {
		return
	}
	spec, err := loadPacket()
	if err != nil {
		t.Fatal(err)
	}
	small, other := spec.Maps["moot_flows"].Copy(), spec.Maps["moot_devices"].Copy()
	small.MaxEntries = 1000
	other.ValueSize, other.Value = other.ValueSize+8, nil
	if err := os.MkdirAll(cfg.Pins, 0o700); err != nil {
		t.Fatal(err)
	}
	for name, old := range map[string]*ebpf.MapSpec{"moot_flows": small, "moot_devices": other} {
		m, err := ebpf.NewMap(old)
		if err != nil {
			t.Fatal(err)
		}
		if err := errors.Join(m.Pin(filepath.Join(cfg.Pins, name)), m.Close()); err != nil {
			t.Fatal(err)
		}
	}
	b := openNode(t, cfg)
	if got := b.packets.coll.Maps["moot_flows"].MaxEntries(); got == small.MaxEntries {
		t.Errorf("moot_flows was recreated with its old capacity of %d entries", got)
	}
	if err := errors.Join(b.Close(), Remove(cfg)); err != nil {
		t.Fatal(err)
	}
}
