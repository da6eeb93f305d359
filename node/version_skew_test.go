package node

import (
	"strings"
	"testing"

	"github.com/mootkube/moot/gossip"
)

func TestWarnOlder(t *testing.T) {
	member := func(name string, state gossip.State, history bool) gossip.Member {
		return gossip.Member{Name: name, State: state, History: history}
	}
	for _, c := range []struct {
		what    string
		members []gossip.Member
		want    string
	}{
		{"all of this version", []gossip.Member{member("n2", gossip.StateAlive, true)}, ""},
		{"one that is off", []gossip.Member{member("n2", gossip.StateDead, false)}, ""},
		{"one", []gossip.Member{member("n2", gossip.StateAlive, false), member("n3", gossip.StateAlive, true)}, "older version of moot on n2: "},
		{"two", []gossip.Member{member("n2", gossip.StateRestarting, false), member("n3", gossip.StateSuspect, false)}, "older version of moot on n2, n3: "},
	} {
		got := warnOlder(c.members)
		if !strings.HasPrefix(got, c.want) || (got != "") != (c.want != "") {
			t.Errorf("%s: %q, want %q", c.what, got, c.want)
		}
	}
}
