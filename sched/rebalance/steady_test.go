package rebalance

import (
	"testing"
	"time"
)

func TestDue(t *testing.T) {
	members := Members{"back": true, "away": false}
	for origin, want := range map[string]bool{"back": true, "away": false, "removed": true, "": false} {
		if got := members.Due(newPod("web", "web-0", "n1", origin)); got != want {
			t.Errorf("pod from %q: due is %t, want %t", origin, got, want)
		}
	}
}

func TestSteadiness(t *testing.T) {
	up := []Member{{Name: "n1", Healthy: true}}
	for name, test := range map[string]struct {
		minutes [][]Member // one observation per minute
		want    bool
	}{
		"first seen":            {[][]Member{up}, false},
		"one minute":            {[][]Member{up, up}, false},
		"two minutes":           {[][]Member{up, up, up}, true},
		"never healthy":         {[][]Member{{{Name: "n1"}}, {{Name: "n1"}}, {{Name: "n1"}}}, false},
		"unhealthy in between":  {[][]Member{up, {{Name: "n1"}}, up, up}, false},
		"steady again":          {[][]Member{up, {{Name: "n1"}}, up, up, up}, true},
		"left and joined":       {[][]Member{up, nil, up, up}, false},
		"restarted unobserved":  {[][]Member{up, up, {{Name: "n1", Healthy: true, StartTime: 1}}}, false},
		"was silent unobserved": {[][]Member{up, up, {{Name: "n1", Healthy: true, Since: time.Unix(1, 0)}}}, false},
	} {
		var s Steadiness
		var now time.Time
		for _, members := range test.minutes {
			now = now.Add(time.Minute)
			s = s.Observe(now, members)
		}
		if got := s.Members(now, 2*time.Minute)["n1"]; got != test.want {
			t.Errorf("%s: steady is %t, want %t", name, got, test.want)
		}
	}
}
