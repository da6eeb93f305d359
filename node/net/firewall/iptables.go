package firewall

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"github.com/google/nftables"
)

// iptablesBinary is iptables for one address family: either iptables-nft, or iptables-legacy with
// its separate tables. Its rules are changed only through the binary, because each version can read
// only rules that it could have written.
type iptablesBinary struct {
	name   string
	v6     bool
	legacy bool
}

func iptablesBinaries(v6 bool) []iptablesBinary {
	name := "iptables"
	if v6 {
		name = "ip6tables"
	}
	return []iptablesBinary{{name + "-nft", v6, false}, {name + "-legacy", v6, true}}
}

func (p iptablesBinary) run(ctx context.Context, args ...string) (string, error) {
	name := p.name
	if _, err := exec.LookPath(name); err != nil {
		name, _, _ = strings.Cut(name, "-") // a single installed variant has no suffix
	}
	args = append([]string{"-w", "5"}, args...)
	out, err := exec.CommandContext(ctx, name, args...).CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("run %s %s: %w: %s", name, strings.Join(args, " "), err, strings.TrimSpace(string(out)))
	}
	return string(out), nil
}

// baseChains are the chains for packets to the host and through it.
func baseChains() []string { return []string{"INPUT", "FORWARD"} }

// table returns the nftables name of its filter table.
func (p iptablesBinary) table() string {
	if p.v6 {
		return "ip6 filter"
	}
	return "ip filter"
}

// inUse reports whether the filter table exists. Listing it would create it.
func (p iptablesBinary) inUse() (bool, error) {
	if p.legacy {
		path := "/proc/thread-self/net/ip_tables_names"
		if p.v6 {
			path = "/proc/thread-self/net/ip6_tables_names"
		}
		tables, err := os.ReadFile(path)
		if err != nil && !errors.Is(err, os.ErrNotExist) {
			return false, fmt.Errorf("list iptables tables: %w", err)
		}
		return slices.Contains(strings.Fields(string(tables)), "filter"), nil
	}
	family := nftables.TableFamilyIPv4
	if p.v6 {
		family = nftables.TableFamilyIPv6
	}
	conn, err := nftables.New()
	if err != nil {
		return false, fmt.Errorf("open nftables: %w", err)
	}
	_, err = conn.ListTableOfFamily("filter", family)
	if errors.Is(err, syscall.ENOENT) {
		return false, nil
	}
	if err != nil {
		return false, fmt.Errorf("find nftables table filter: %w", err)
	}
	return true, nil
}

// list returns the rules of the filter table. ok is false if there is no table, or if it has rules
// from nft that iptables cannot read.
func (p iptablesBinary) list(ctx context.Context) (rules string, ok bool, err error) {
	if used, err := p.inUse(); err != nil || !used {
		return "", false, err
	}
	rules, err = p.run(ctx, "-S")
	if err != nil && !p.legacy {
		return "", false, nil
	}
	return rules, err == nil, err
}

// find lists the chains that block pods. done is true if all chains could be read.
func (p iptablesBinary) find(ctx context.Context, pods Pods, network netip.Prefix) (found []Obstacle, done bool, err error) {
	listing, ok, err := p.list(ctx)
	if !ok {
		return nil, false, err
	}
	chains := parseListing(listing)
	for _, chain := range baseChains() {
		last := dropsRest(chains, chain, 0)
		if last < 0 {
			continue
		}
		at := insertIndex(chains, chain, last)
		wanted := missing(pods.allowRules(network, chain == "FORWARD"), chains[chain][:at])
		if len(wanted) == 0 {
			continue
		}
		o := newObstacle(p.name+" chain "+chain, chains[chain][last], network)
		o.open = func(ctx context.Context) error {
			for _, w := range wanted {
				if _, err := p.run(ctx, append([]string{"-I", chain, strconv.Itoa(at + 1)}, w.iptables()...)...); err != nil {
					return err
				}
			}
			return nil
		}
		found = append(found, o)
	}
	return found, true, nil
}

var (
	// unconditional matches rules without a condition other than the protocol.
	unconditional = regexp.MustCompile(`^(-p (?:tcp|udp) )?(?:-m comment --comment (?:"(?:[^"\\]|\\.)*"|\S+) )?-([jg]) (\S+)`)
	logTarget     = regexp.MustCompile(` -j N?F?LOG( |$)`)
	ourNote       = regexp.MustCompile(`--comment "(` + notePrefix + `[^"]*)"`)
)

// parseListing reads the output of iptables -S, where policies come first.
func parseListing(listing string) map[string][]rule {
	chains, policies := map[string][]rule{}, map[string]rule{}
	for line := range strings.Lines(listing) {
		line = strings.TrimSpace(line)
		fields := strings.SplitN(line, " ", 3)
		if len(fields) < 3 {
			continue
		}
		chain := fields[1]
		switch fields[0] {
		case "-P":
			policies[chain] = rule{name: "policy " + fields[2], verdict: fields[2]}
		case "-A":
			r := rule{name: "rule " + line, logs: logTarget.MatchString(line)}
			if m := ourNote.FindStringSubmatch(line); m != nil {
				r.note = m[1]
			}
			if m := unconditional.FindStringSubmatch(fields[2]); m != nil {
				r.partial, r.final, r.verdict = m[1] != "", m[2] == "g", m[3]
				if r.verdict == "REJECT" {
					r.verdict = drops
				}
			}
			chains[chain] = append(chains[chain], r)
		}
	}
	for chain, policy := range policies {
		chains[chain] = append(chains[chain], policy)
	}
	return chains
}

// ownRules returns, for each of Moot's rules of any version, the arguments that remove it.
func (p iptablesBinary) ownRules(ctx context.Context) ([][]string, error) {
	listing, ok, err := p.list(ctx)
	if !ok {
		return nil, err
	}
	var found [][]string
	for line := range strings.Lines(listing) {
		note := quotedOurs.FindStringIndex(line)
		spec, appended := strings.CutPrefix(line, "-A ")
		if note == nil || !appended {
			continue
		}
		before, after := spec[:note[0]-len("-A ")], line[note[1]:]
		found = append(found, slices.Concat([]string{"-D"}, strings.Fields(before), []string{strings.Trim(line[note[0]:note[1]], `"`)}, strings.Fields(after)))
	}
	return found, nil
}

func (p iptablesBinary) clear(ctx context.Context) error {
	rules, err := p.ownRules(ctx)
	errs := []error{err}
	for _, remove := range rules {
		_, err := p.run(ctx, remove...)
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

var quotedOurs = regexp.MustCompile(`"` + notePrefix + `[^"]*"`)
