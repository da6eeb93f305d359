package node

import (
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/mootkube/moot/gossip"
)

func TestAdviceAlone(t *testing.T) {
	now := time.Now()
	self := gossip.Member{Name: "n1", Self: true, State: gossip.StateAlive}
	other := func(state gossip.State, since time.Duration) gossip.Member {
		return gossip.Member{Name: "other", State: state, Since: now.Add(-since)}
	}
	for what, c := range map[string]struct {
		others []gossip.Member
		want   bool
	}{
		"a cluster of one":     {},
		"all dead":             {others: []gossip.Member{other(gossip.StateDead, time.Hour), other(gossip.StateDead, time.Minute)}, want: true},
		"one has left":         {others: []gossip.Member{other(gossip.StateDead, time.Hour), other(gossip.StateLeft, time.Hour)}, want: true},
		"all have left":        {others: []gossip.Member{other(gossip.StateLeft, time.Hour)}},
		"one is alive":         {others: []gossip.Member{other(gossip.StateDead, time.Hour), other(gossip.StateAlive, time.Hour)}},
		"one restarts":         {others: []gossip.Member{other(gossip.StateDead, time.Hour), other(gossip.StateRestarting, time.Second)}},
		"one died just now":    {others: []gossip.Member{other(gossip.StateDead, time.Hour), other(gossip.StateDead, time.Second)}},
		"this node just began": {others: []gossip.Member{other(gossip.StateDead, time.Second)}},
	} {
		got := adviceAlone(append(c.others, self), netip.MustParseAddrPort("192.0.2.1:7443"), now)
		if strings.Contains(got, "--join 192.0.2.1:7443") != c.want || (got != "") != c.want {
			t.Errorf("%s: %q", what, got)
		}
	}
}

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
