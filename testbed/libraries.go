package testbed

import (
	"debug/elf"
	"fmt"
	"io"
	"os/exec"
	"strings"
)

// librariesOf lists the dynamic loader and the shared libraries that a binary needs. A static
// binary has none.
func librariesOf(binary string) ([]string, error) {
	f, err := elf.Open(binary)
	if err != nil {
		return nil, err
	}
	defer func() { _ = f.Close() }()
	for _, p := range f.Progs {
		if p.Type != elf.PT_INTERP {
			continue
		}
		name, err := io.ReadAll(p.Open())
		if err != nil {
			return nil, fmt.Errorf("read the loader's name in %s: %w", binary, err)
		}
		loader := strings.TrimRight(string(name), "\x00")
		list, err := exec.Command(loader, "--list", binary).Output()
		if err != nil {
			return nil, fmt.Errorf("list the libraries of %s: %w", binary, err)
		}
		// A position-independent binary can have a loader even if it needs no library.
		return append([]string{loader}, parseLibraries(string(list))...), nil
	}
	return nil, nil
}

// parseLibraries returns the paths in the loader's output, which has lines such as
//
//	libc.so.6 => /lib/x86_64-linux-gnu/libc.so.6 (0x00007f5c2a000000)
func parseLibraries(list string) []string {
	var out []string
	for line := range strings.Lines(list) {
		if _, found, ok := strings.Cut(line, " => "); ok {
			path, _, _ := strings.Cut(found, " (")
			out = append(out, strings.TrimSpace(path))
		}
	}
	return out
}
