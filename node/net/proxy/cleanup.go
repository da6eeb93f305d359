package proxy

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"os/exec"
	"slices"
	"strings"

	netnft "github.com/google/nftables"
	"k8s.io/kubernetes/pkg/proxy/nftables"

	"github.com/mootkube/moot/ebpf"
	"github.com/mootkube/moot/node/leftover"
)

// kubeProxyTable is the table of upstream's nftables mode.
const kubeProxyTable = "kube-proxy"

// Leftovers lists the proxy's leftovers on this host, in every mode. pins is [Config.Pins]. Open
// connections through kube-proxy survive the removal.
func Leftovers(pins string) ([]leftover.Item, error) {
	var items []leftover.Item
	if _, err := os.Lstat(pins); !errors.Is(err, fs.ErrNotExist) {
		items = append(items, leftover.Item{Name: "eBPF programs, maps and links pinned in " + pins, Remove: func(context.Context) error {
			return ebpf.Remove(ebpf.Config{Pins: pins, Log: slog.New(slog.DiscardHandler)})
		}})
	}
	has, err := hasServiceRules()
	if has {
		items = append(items, leftover.Item{Name: "firewall rules of kube-proxy", Remove: removeServiceRules})
	}
	return items, err
}

func hasServiceRules() (bool, error) {
	conn, err := netnft.New()
	if err != nil {
		return false, fmt.Errorf("open nftables: %w", err)
	}
	tables, err := conn.ListTables()
	if err != nil {
		return false, fmt.Errorf("list nftables tables: %w", err)
	}
	if slices.ContainsFunc(tables, func(t *netnft.Table) bool { return t.Name == kubeProxyTable }) {
		return true, nil
	}
	for _, binary := range iptablesBinaries() {
		rules, err := exec.Command(binary + "-save").Output()
		if err != nil {
			return false, fmt.Errorf("run %s-save: %w", binary, err)
		}
		if removal(string(rules)) != "" {
			return true, nil
		}
	}
	return false, nil
}

// iptablesBinaries returns the installed iptables binaries of both families. It omits
// iptables-legacy unless that has tables, because running it could create some.
func iptablesBinaries() []string {
	var found []string
	for name, tables := range map[string]string{"iptables": "/proc/net/ip_tables_names", "ip6tables": "/proc/net/ip6_tables_names"} {
		kinds := []string{name + "-nft"}
		if _, err := exec.LookPath(kinds[0] + "-save"); err != nil {
			kinds[0] = name // a single installed variant has no suffix
		}
		if names, err := os.ReadFile(tables); err == nil && len(names) > 0 {
			kinds = append(kinds, name+"-legacy")
		}
		for _, kind := range kinds {
			if _, err := exec.LookPath(kind + "-save"); err == nil {
				found = append(found, kind)
			}
		}
	}
	return found
}

// removal takes the output of iptables-save and returns input for iptables-restore that removes
// kube-proxy's chains and the jumps to them. It is empty if there are none. Upstream's own cleanup
// leaves some chains behind.
func removal(saved string) string {
	const prefix = "KUBE-"
	var out strings.Builder
	var table string
	var chains, jumps []string
	for line := range strings.Lines(saved) {
		fields := strings.Fields(line)
		switch {
		case len(fields) == 0:
		case strings.HasPrefix(line, "*"):
			table, chains, jumps = line, nil, nil
		case strings.HasPrefix(line, ":"+prefix):
			chains = append(chains, strings.TrimPrefix(fields[0], ":"))
		case fields[0] == "-A" && !strings.HasPrefix(fields[1], prefix) && strings.Contains(line, " -j "+prefix):
			jumps = append(jumps, "-D"+strings.TrimPrefix(line, "-A"))
		case fields[0] == "COMMIT" && len(chains) > 0:
			out.WriteString(table + strings.Join(jumps, ""))
			for _, operation := range []string{"-F ", "-X "} { // flush all chains before deleting the first
				for _, chain := range chains {
					out.WriteString(operation + chain + "\n")
				}
			}
			out.WriteString(line)
		}
	}
	return out.String()
}

func removeServiceRules(ctx context.Context) error {
	var errs []error
	if nftables.CleanupLeftovers(ctx) {
		errs = append(errs, errors.New("remove nftables tables of kube-proxy: see the log"))
	}
	for _, binary := range iptablesBinaries() {
		rules, err := exec.CommandContext(ctx, binary+"-save").Output()
		if err != nil {
			errs = append(errs, fmt.Errorf("run %s-save: %w", binary, err))
			continue
		}
		input := removal(string(rules))
		if input == "" {
			continue
		}
		restore := exec.CommandContext(ctx, binary+"-restore", "--noflush")
		restore.Stdin = strings.NewReader(input)
		if out, err := restore.CombinedOutput(); err != nil {
			errs = append(errs, fmt.Errorf("remove chains of kube-proxy by %s-restore: %w: %s", binary, err, strings.TrimSpace(string(out))))
		}
	}
	return errors.Join(errs...)
}
