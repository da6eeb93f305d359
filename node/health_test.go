package node

import (
	"errors"
	"net/netip"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/mootkube/moot/gossip"
	"github.com/mootkube/moot/node/control"
	"github.com/mootkube/moot/node/health"
)

func TestIsolation(t *testing.T) {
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
		got := asText(checkIsolation(statuses(append(c.others, self)), netip.MustParseAddrPort("192.0.2.1:7443"), now)).Advice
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
		got := strings.Join(asText(checkMembers(statuses(c.members))).Warnings, "\n")
		if !strings.HasPrefix(got, c.want) || (got != "") != (c.want != "") {
			t.Errorf("%s: %q, want %q", c.what, got, c.want)
		}
	}
}

func statuses(members []gossip.Member) (out []gossip.MemberStatus) {
	for _, m := range members {
		out = append(out, gossip.MemberStatus{Member: m})
	}
	return out
}

func asText(conditions []health.Condition) control.Status {
	s := control.Status{Conditions: conditions}
	repeatAsText(&s)
	return s
}

func codes(conditions []health.Condition) string {
	var out []string
	for _, c := range conditions {
		out = append(out, string(c.Code))
	}
	return strings.Join(out, " ")
}

func TestProblemsOfMembers(t *testing.T) {
	in := func(state gossip.State) gossip.Member { return gossip.Member{Name: "n2", State: state, History: true} }
	for want, members := range map[string][]gossip.MemberStatus{
		"":                 {{Member: in(gossip.StateAlive)}, {Member: in(gossip.StateRestarting), Error: "refused"}, {Member: in(gossip.StateLeft)}},
		"MemberDead":       {{Member: in(gossip.StateDead), Error: "timeout", ClockOffset: time.Hour}},
		"MemberStalled":    {{Member: in(gossip.StateStalled)}},
		"ClocksApart":      {{Member: in(gossip.StateAlive), ClockOffset: -time.Hour}},
		"ReplicationFails": {{Member: in(gossip.StateAlive), Error: "refused"}},
		"ReplicasDiffer":   {{Member: in(gossip.StateAlive), Differs: true}},
		"FenceUnreachable": {{Member: in(gossip.StateAlive), NoPings: true}},
	} {
		if got := codes(checkMembers(members)); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestProblemsOfTheDisk(t *testing.T) {
	const gib = 1 << 30
	for _, c := range []struct {
		size, free uint64
		syncing    time.Duration
		full       error
		want       string
	}{
		{size: 8 * gib, free: gib},
		{size: 1000 * gib, free: 3 * gib},
		{size: 32 * gib, free: gib, want: "DiskLow"},
		{size: 32 * gib, free: gib, syncing: time.Minute, want: "DiskStalled"},
		{size: 32 * gib, full: syscall.ENOSPC, want: "DiskFull"},
	} {
		got := codes(checkDisk(control.DiskStatus{Bytes: c.size, AvailableBytes: c.free}, "/data", func(patience time.Duration) error {
			if c.syncing > patience {
				return errors.New("the disk does not respond")
			}
			return c.full
		}))
		if got != c.want {
			t.Errorf("%+v: %q", c, got)
		}
	}
}
