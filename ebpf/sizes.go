package ebpf

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/cilium/ebpf"
	"golang.org/x/sys/unix"
)

// sizedMaps are the maps whose size in the C sources is per GiB of memory.
var sizedMaps = [...]string{
	"moot_services", "moot_slots", "moot_tables", "moot_members", "moot_affinity", "moot_origins", "moot_asked", "moot_flows",
	"moot_conns",
}

// maxFactor limits the GiB that the maps are sized for. At the limit they hold 524288 frontends,
// 1048576 backends and 131072 external connections. Empty, they take 16 MiB on a machine with 1
// GiB, and 122 MiB on one with 8 GiB or more.
const maxFactor = 8

// sizeFactor returns the memory in GiB, rounded up to a power of two, and at most maxFactor.
// Rounding up covers machines that report a little less than they have.
func sizeFactor(memory uint64) uint32 {
	factor := uint32(1)
	for factor < maxFactor && uint64(factor)<<30 < memory {
		factor *= 2
	}
	return factor
}

// setSizes sizes the maps of spec by this machine's memory, or by limit if that is lower and not
// zero. A pinned map keeps its size until the next boot, because recreating it would lose its
// content.
func setSizes(spec *ebpf.CollectionSpec, pins string, limit uint64) error {
	var info unix.Sysinfo_t
	if err := unix.Sysinfo(&info); err != nil {
		return fmt.Errorf("read the size of memory: %w", err)
	}
	memory := uint64(info.Totalram) * uint64(info.Unit)
	factor := sizeFactor(min(memory, cmp.Or(limit, memory)))
	for _, name := range sizedMaps {
		m := spec.Maps[name]
		if m == nil {
			continue // not one of this program's
		}
		m.MaxEntries *= factor
		pinned, err := ebpf.LoadPinnedMap(filepath.Join(pins, name), nil)
		if errors.Is(err, os.ErrNotExist) {
			continue
		}
		if err != nil {
			return fmt.Errorf("load pinned map %s: %w", name, err)
		}
		if pinned.Type() == m.Type && pinned.KeySize() == m.KeySize && pinned.ValueSize() == m.ValueSize {
			m.MaxEntries = pinned.MaxEntries()
		}
		_ = pinned.Close()
	}
	return nil
}
