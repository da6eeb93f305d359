package address

import (
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// host builds a Host from entries "link address quality". The source addresses follow "via".
func host(t *testing.T, text string) Host {
	t.Helper()
	qualities := map[string]quality{"stable": stable, "tentative": tentative, "deprecated": deprecated, "temporary": temporary, "duplicate": duplicate}
	links := map[string]int{"eth0": 2, "eth1": 3, "docker0": 4}
	var h Host
	for item := range strings.SplitSeq(text, ",") {
		fields := strings.Fields(item)
		switch {
		case len(fields) == 0:
		case fields[0] == "via":
			h.sources = append(h.sources, netip.MustParseAddr(fields[1]))
		default:
			e := entry{ip: netip.MustParseAddr(fields[1]), link: links[fields[0]]}
			if len(fields) > 2 {
				q, ok := qualities[fields[2]]
				if !ok {
					t.Fatalf("%q: unknown quality", item)
				}
				e.quality = q
			}
			h.entries = append(h.entries, e)
		}
	}
	return h
}

func eligible(ip netip.Addr) bool {
	return ip.IsGlobalUnicast() && !netip.MustParsePrefix("10.42.0.0/16").Contains(ip)
}

func TestChoose(t *testing.T) {
	for what, c := range map[string]struct {
		host   string
		before string
		v6     bool
		want   string // empty for an error
	}{
		"default route":                     {host: "eth0 192.0.2.1, eth1 198.51.100.1, via 198.51.100.1", want: "198.51.100.1"},
		"the default route moved":           {host: "eth0 192.0.2.1, eth1 198.51.100.1, via 198.51.100.1", before: "192.0.2.1", want: "192.0.2.1"},
		"the default route is gone":         {host: "eth0 192.0.2.1, eth1 198.51.100.1", before: "192.0.2.1", want: "192.0.2.1"},
		"another address":                   {host: "eth0 192.0.2.7, via 192.0.2.7", before: "192.0.2.1", want: "192.0.2.7"},
		"no network":                        {host: "", before: "192.0.2.1", want: "192.0.2.1"},
		"no network, never had one":         {host: "", want: ""},
		"only one address":                  {host: "eth0 192.0.2.1, docker0 10.42.0.1", want: "192.0.2.1"},
		"two, and no hint":                  {host: "eth0 192.0.2.1, eth1 198.51.100.1", want: ""},
		"route of the pod network":          {host: "eth0 192.0.2.1, docker0 10.42.0.1, via 10.42.0.1", want: "192.0.2.1"},
		"other family before":               {host: "eth0 2001:db8::1, via 2001:db8::1", before: "192.0.2.1", v6: true, want: "2001:db8::1"},
		"privacy extensions":                {host: "eth0 2001:db8::5:6 temporary, eth0 2001:db8::1, eth0 fe80::1, via 2001:db8::5:6", v6: true, want: "2001:db8::1"},
		"privacy extensions, two networks":  {host: "eth0 fd00::1, eth0 2001:db8::5:6 temporary, eth0 2001:db8::1, via 2001:db8::5:6", v6: true, want: "2001:db8::1"},
		"temporary one of an older release": {host: "eth0 2001:db8::5:6 temporary, eth0 2001:db8::1, via 2001:db8::5:6", before: "2001:db8::5:6", v6: true, want: "2001:db8::1"},
		"temporary ones without a route":    {host: "eth0 2001:db8::5:6 temporary, eth0 2001:db8::1", v6: true, want: "2001:db8::1"},
		"deprecated":                        {host: "eth0 2001:db8:1::1 deprecated, eth0 2001:db8:2::1, via 2001:db8:1::1", v6: true, want: "2001:db8:2::1"},
		"still tentative":                   {host: "eth0 2001:db8::5:6 temporary, eth0 2001:db8::1 tentative, via 2001:db8::5:6", v6: true, want: "2001:db8::1"},
		"only a temporary one":              {host: "eth0 2001:db8::5:6 temporary, via 2001:db8::5:6", v6: true, want: "2001:db8::5:6"},
		"duplicate":                         {host: "eth0 2001:db8::1 duplicate, eth0 2001:db8::2, via 2001:db8::2", before: "2001:db8::1", v6: true, want: "2001:db8::2"},
	} {
		var before []netip.Addr
		if c.before != "" {
			before = append(before, netip.MustParseAddr(c.before))
		}
		got, err := host(t, c.host).Choose(c.v6, before, eligible)
		if (err != nil) != (c.want == "") || err == nil && got.String() != c.want {
			t.Errorf("%s: %v, %v, want %q", what, got, err, c.want)
		}
	}
}

func TestQuality(t *testing.T) {
	if got := qualityOf(false, unix.IFA_F_SECONDARY|unix.IFA_F_PERMANENT); got != stable {
		t.Errorf("a second IPv4 address has quality %d", got)
	}
	if got := qualityOf(true, unix.IFA_F_TEMPORARY|unix.IFA_F_DEPRECATED); got != temporary {
		t.Errorf("a temporary address has quality %d", got)
	}
}

// TestAddressOverTime checks how and when a node's address changes as its interfaces change.
func TestAddressOverTime(t *testing.T) {
	type at struct {
		second int
		host   string
	}
	for what, c := range map[string]struct {
		fixed  bool // the user configured the address
		looks  []at
		stands []int  // seconds at which the stand-in interface has the address
		moves  string // the new address after the last step
	}{
		"lease lost and renewed":   {looks: []at{{0, "eth0 192.0.2.1, via 192.0.2.1"}, {10, ""}, {11, ""}, {12, ""}, {13, "eth0 192.0.2.1"}, {60, "eth0 192.0.2.1"}}, stands: []int{12}},
		"another lease":            {looks: []at{{0, "eth0 192.0.2.1, via 192.0.2.1"}, {10, "eth0 192.0.2.7, via 192.0.2.7"}, {15, "eth0 192.0.2.7, via 192.0.2.7"}}, moves: "192.0.2.7", stands: []int{15}},
		"another and back":         {looks: []at{{0, "eth0 192.0.2.1, via 192.0.2.1"}, {10, "eth0 192.0.2.7, via 192.0.2.7"}, {14, "eth0 192.0.2.1"}, {16, "eth0 192.0.2.7, via 192.0.2.7"}, {17, "eth0 192.0.2.7, via 192.0.2.7"}}},
		"another without a router": {looks: []at{{0, "eth0 192.0.2.1"}, {10, "eth0 192.0.2.7"}, {15, "eth0 192.0.2.7"}}, moves: "192.0.2.7", stands: []int{15}},
		"both for a while":         {looks: []at{{0, "eth0 192.0.2.1, via 192.0.2.1"}, {10, "eth0 192.0.2.1, eth0 192.0.2.7, via 192.0.2.7"}, {90, "eth0 192.0.2.1, eth0 192.0.2.7, via 192.0.2.7"}}},
		"default route moves":      {looks: []at{{0, "eth0 192.0.2.1, eth1 198.51.100.1, via 192.0.2.1"}, {10, "eth0 192.0.2.1, eth1 198.51.100.1, via 198.51.100.1"}, {90, "eth0 192.0.2.1, eth1 198.51.100.1, via 198.51.100.1"}}},
		"cable pulled":             {looks: []at{{0, "eth0 192.0.2.1, docker0 172.17.0.1, via 192.0.2.1"}, {10, "docker0 172.17.0.1"}, {90, "docker0 172.17.0.1"}}, stands: []int{90}},
		"cable pulled for a moment": {looks: []at{{0, "eth0 192.0.2.1, eth1 198.51.100.1, via 192.0.2.1"}, {10, "eth1 198.51.100.1, via 198.51.100.1"}, {25, "eth1 198.51.100.1, via 198.51.100.1"},
			{29, "eth0 192.0.2.1, eth1 198.51.100.1, via 192.0.2.1"}}, stands: []int{25}},
		"cable pulled for good":     {looks: []at{{0, "eth0 192.0.2.1, eth1 198.51.100.1, via 192.0.2.1"}, {10, "eth1 198.51.100.1, via 198.51.100.1"}, {30, "eth1 198.51.100.1, via 198.51.100.1"}}, moves: "198.51.100.1", stands: []int{30}},
		"starts without a network":  {looks: []at{{0, ""}, {5, "eth0 192.0.2.7, via 192.0.2.7"}, {24, "eth0 192.0.2.7, via 192.0.2.7"}, {25, "eth0 192.0.2.7, via 192.0.2.7"}}, moves: "192.0.2.7", stands: []int{0, 5, 24, 25}},
		"the user's own, elsewhere": {fixed: true, looks: []at{{0, "eth0 192.0.2.1"}, {10, "eth0 192.0.2.7, via 192.0.2.7"}, {90, "eth0 192.0.2.7, via 192.0.2.7"}}, stands: []int{90}},
	} {
		s := state{ip: netip.MustParseAddr("192.0.2.1"), eligible: eligible, delays: defaultDelays()}
		if c.fixed {
			s.eligible = nil
		}
		began := time.Now()
		var stands []int
		for i, look := range c.looks {
			next := s.step(began.Add(time.Duration(look.second)*time.Second), host(t, look.host))
			if s.useStandIn {
				stands = append(stands, look.second)
			}
			want := ""
			if i == len(c.looks)-1 {
				want = c.moves
			}
			if got := next.IsValid(); got != (want != "") || got && next.String() != want {
				t.Errorf("%s: after %d s the new address is %v, want %q", what, look.second, next, want)
			}
		}
		if !slices.Equal(stands, c.stands) {
			t.Errorf("%s: the stand-in has the address at %v s, want %v", what, stands, c.stands)
		}
	}
}
