package dns

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/mootkube/moot/node/atomicfile"
)

// HostResolvConfs lists the files that may hold the host's nameservers, best
// first. With systemd-resolved /etc/resolv.conf names only its stub on the
// loopback interface, and the real nameservers are in the second file.
func HostResolvConfs() []string {
	return []string{"/etc/resolv.conf", "/run/systemd/resolve/resolv.conf"}
}

// nameservers reads the nameservers out of a resolver configuration.
func nameservers(conf []byte) []netip.Addr {
	var out []netip.Addr
	scanner := bufio.NewScanner(bytes.NewReader(conf))
	for scanner.Scan() {
		fields := strings.Fields(scanner.Text())
		if len(fields) < 2 || fields[0] != "nameserver" {
			continue
		}
		if ip, err := netip.ParseAddr(fields[1]); err == nil {
			out = append(out, ip)
		}
	}
	return out
}

// resolver is a resolver configuration that was read.
type resolver struct {
	path     string
	servers  []netip.Addr
	filtered bool // some of its nameservers were excluded
}

// pickResolver returns the first file whose nameservers are not on the loopback interface, or else
// the first with any nameserver. In the second case only the host can use it, not pods. ok is false
// if there is no nameserver at all. It excludes the addresses in own: a host that resolves the
// cluster's names lists them as nameservers, and forwarding to them would loop.
func pickResolver(files []string, own []netip.Addr) (r resolver, ok bool) {
	for _, path := range files {
		raw, err := os.ReadFile(path)
		if err != nil {
			continue
		}
		all := nameservers(raw)
		found := resolver{path: path, servers: slices.DeleteFunc(slices.Clone(all), func(a netip.Addr) bool { return slices.Contains(own, a.Unmap()) })}
		found.filtered = len(found.servers) < len(all)
		if len(found.servers) == 0 {
			continue
		}
		if !slices.ContainsFunc(found.servers, netip.Addr.IsLoopback) {
			return found, true
		}
		if !ok {
			r, ok = found, true
		}
	}
	return r, ok
}

// upstream returns the arguments for the forward directive: the file, or its usable nameservers.
// Addresses with a zone go through a relay. If a relay cannot start, its nameserver is left out and
// reported in the error.
func (r resolver) upstream(through relays) (out []string, err error) {
	hasZone := func(a netip.Addr) bool { return a.Zone() != "" }
	if !r.filtered && !slices.ContainsFunc(r.servers, hasZone) {
		return []string{r.path}, nil
	}
	var errs []error
	for _, a := range r.servers {
		at, err := through.address(a)
		if err != nil {
			errs = append(errs, err)
			continue
		}
		out = append(out, at)
	}
	return out, errors.Join(errs...)
}

// reachableFromPods reports whether pods can reach all the nameservers. Only the host can reach
// loopback and link-local addresses.
func reachableFromPods(servers []netip.Addr) bool {
	return !slices.ContainsFunc(servers, func(s netip.Addr) bool {
		return s.IsLoopback() || s.Is6() && s.IsLinkLocalUnicast()
	})
}

// PodResolvConf returns the resolv.conf for pods with dnsPolicy Default. That is a file of the host
// if pods can reach its nameservers. Otherwise it writes a file below dir that names the cluster's
// DNS, which forwards to the host's resolver.
func PodResolvConf(files []string, dir string, clusterDNS netip.Addr) (string, error) {
	r, ok := pickResolver(files, nil)
	if ok && reachableFromPods(r.servers) {
		return r.path, nil
	}
	path := filepath.Join(dir, "resolv.conf")
	if err := writeFile(path, fmt.Appendf(nil, "nameserver %s\n", clusterDNS)); err != nil {
		return "", fmt.Errorf("write resolver configuration for pods: %w", err)
	}
	return path, nil
}

// writeFile replaces path atomically, unless it already holds data.
func writeFile(path string, data []byte) error {
	if have, err := os.ReadFile(path); err == nil && bytes.Equal(have, data) {
		return nil
	} else if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return err
	}
	return atomicfile.Write(path, data, 0o644)
}
