package node

import (
	"fmt"
	"net/netip"
	"strings"
	"time"

	"github.com/mootkube/moot/gossip"
)

// aloneFor is how long all other members must be unreachable before the user is warned.
const aloneFor = 30 * time.Second

// warnNoPings returns a warning about the members whose fence this node cannot ping, or "".
func warnNoPings(members []gossip.MemberStatus) string {
	var names []string
	for i := range members {
		if members[i].NoPings {
			names = append(names, members[i].Name)
		}
	}
	if len(names) == 0 {
		return ""
	}
	return fmt.Sprintf("the fence on %s does not answer pings, so a stalled daemon there counts as a dead machine; allow UDP to and from the member port, and see the log there", strings.Join(names, ", "))
}

// adviceAlone returns advice for the user if this node, at the given address, reaches no other
// member, and "" otherwise. If all members have new addresses, for example after a move or a new
// router, only the user knows where they are.
func adviceAlone(members []gossip.Member, at netip.AddrPort, now time.Time) string {
	missing := 0
	for _, m := range members {
		switch {
		case m.Self || m.State == gossip.StateLeft:
		case m.Live() || m.State == gossip.StateStalled || now.Sub(m.Since) < aloneFor:
			return ""
		default:
			missing++
		}
	}
	if missing == 0 {
		return ""
	}
	return fmt.Sprintf("no other member answers at its last address; if their addresses changed, restart them with --join %s, or restart this node with --join and the new address of one of them", at)
}

// warnOlder returns a warning that names the members that run an older version, or "" if there are
// none.
func warnOlder(members []gossip.Member) string {
	var older []string
	for _, m := range members {
		if m.RunsOlderVersion() {
			older = append(older, m.Name)
		}
	}
	if older == nil {
		return ""
	}
	return "older version of moot on " + strings.Join(older, ", ") + ": upgrade it. Until then two conflicting updates " +
		"through different nodes may both succeed; moot conflicts lists the one that was not kept"
}
