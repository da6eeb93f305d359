package main

import (
	"encoding/json"
	"strings"
	"testing"
	"time"

	"github.com/mootkube/moot/node/control"
)

func TestLostPods(t *testing.T) {
	now := time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)
	tests := map[string]struct{ status, want string }{
		"all well": {`{"leader":"n1","leading":{"nodes":[{"name":"n2","verdict":"keep"}]}}`, ""},
		"the leader": {
			`{"leader":"n1","members":[{"name":"n2","state":"dead"}],"leading":{"nodes":[
				{"name":"n2","verdict":"evict","replacing":3,"waiting":2,"why":"no substitute can be started","waitsUntil":"2026-01-02T03:06:15Z"},
				{"name":"n3","verdict":"evict","replacing":1}]}}`,
			"n2: 3 to be replaced on other nodes\n" +
				"n2: 2 wait for the node, for another 2m10s at most: no substitute can be started\n" +
				"n3: 1 to be replaced on other nodes",
		},
		"a side that is not primary": {
			`{"leading":{"nodes":[{"name":"n2","verdict":"evict","substituted":3,"staying":2,"waiting":1,"why":"only the primary side deletes pods"}]}}`,
			"n2: 3 have substitutes on other nodes\n" +
				"n2: 2 cannot run elsewhere, and stay\n" +
				"n2: 1 wait for the node: only the primary side deletes pods",
		},
		"another leads": {`{"leader":"n1","members":[{"name":"n2","state":"dead"}]}`, "some members are dead: moot status on n1, the leader, shows what happens to their pods"},
		"none is dead":  {`{"leader":"n1","members":[{"name":"n2","state":"alive"}]}`, ""},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			var s control.Status
			if err := json.Unmarshal([]byte(tt.status), &s); err != nil {
				t.Fatal(err)
			}
			if got := strings.Join(lostPods(s, now), "\n"); got != tt.want {
				t.Errorf("got\n%s\nwant\n%s", got, tt.want)
			}
		})
	}
}

func TestHealthLines(t *testing.T) {
	now := time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)
	for status, want := range map[string]string{
		`{"node":"n1","health":"healthy","members":[{"state":"alive"}]}`: "healthy: n1 is ready, and 1 of 1 members are live",
		`{"node":"n1","health":"starting"}`:                              "starting: n1 is not ready yet",
		`{"health":"critical","conditions":[{"code":"DiskFull","severity":"critical","message":"no space","remedy":"free some","since":"2026-01-02T03:03:00Z"}]}`: "" +
			"critical: 1 problem needs attention\ncritical no space (DiskFull, for 1m5s)\n         to fix it: free some",
		// Daemons of version 0.2.
		`{"node":"n1","reason":"starting"}`:                                          "starting: n1 is not ready yet",
		`{"ready":true,"warnings":["old"],"members":[{"name":"n2","state":"dead"}]}`: "warning: 2 problems need attention\nwarning  old\nwarning  n2 does not answer",
		`{"ready":true,"members":[{"name":"n2","state":"alive","differs":true}]}`: "critical: 1 problem needs attention\n" +
			"critical n2 has applied the same changes but has different content\n         to fix it: make a backup on both nodes, and report it",
	} {
		var s control.Status
		if err := json.Unmarshal([]byte(status), &s); err != nil {
			t.Fatal(err)
		}
		if s.Health == "" {
			judgeOlderDaemon(&s)
		}
		if got := strings.Join(healthLines(s, now), "\n"); got != want {
			t.Errorf("got\n%s\nwant\n%s", got, want)
		}
	}
}
