package firewall

import "slices"

// rule holds the parts of a firewall rule that this package needs.
type rule struct {
	name    string // identifies the rule in messages
	handle  uint64 // nftables only
	note    string // its comment
	verdict string // drop, accept, return or a target chain; empty if the rule matches more than the protocol
	partial bool   // it matches only TCP or only UDP
	final   bool   // goto: packets do not return from the target chain
	logs    bool   // it only logs
}

// The verdicts that are not chain names.
const (
	drops   = "DROP"
	accepts = "ACCEPT"
	returns = "RETURN"
)

const maxDepth = 16 // limit for nested jumps, as in the kernel

// dropsRest returns the index of the first rule that drops all remaining packets, or all of one
// protocol. It returns -1 if there is none. A chain's policy counts as its last rule.
func dropsRest(chains map[string][]rule, chain string, depth int) int {
	if depth > maxDepth {
		return -1
	}
	for i, r := range chains[chain] {
		switch r.verdict {
		case "":
		case drops:
			return i
		case accepts, returns:
			if !r.partial {
				return -1
			}
		default:
			if dropsRest(chains, r.verdict, depth+1) >= 0 {
				return i
			}
			if r.final && !r.partial {
				return -1
			}
		}
	}
	return -1
}

// insertIndex returns where Moot's rules belong: before the rule that drops the rest, and before
// the logging rules that precede it.
func insertIndex(chains map[string][]rule, chain string, drops int) int {
	for drops > 0 && onlyLogs(chains, chains[chain][drops-1], 0) {
		drops--
	}
	return drops
}

func onlyLogs(chains map[string][]rule, r rule, depth int) bool {
	if r.logs {
		return true
	}
	if depth > maxDepth || slices.Contains([]string{"", drops, accepts, returns}, r.verdict) {
		return false
	}
	return !slices.ContainsFunc(chains[r.verdict], func(r rule) bool { return !onlyLogs(chains, r, depth+1) })
}

// missing returns the wanted rules that are not among rules.
func missing(wanted []allowRule, rules []rule) []allowRule {
	return slices.DeleteFunc(wanted, func(p allowRule) bool {
		return slices.ContainsFunc(rules, func(r rule) bool { return r.note == p.note() })
	})
}
