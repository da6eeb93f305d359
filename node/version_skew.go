package node

import (
	"strings"

	"github.com/mootkube/moot/gossip"
)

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
