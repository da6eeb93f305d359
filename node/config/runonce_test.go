package config

import (
	"strings"
	"testing"
	"time"

	"github.com/mootkube/moot/gossip/primary"
)

func TestRunOnceSettings(t *testing.T) {
	const token = "a-token-of-enough-characters"
	for _, tt := range []struct {
		c    RunOnceConfig
		want string
	}{
		{RunOnceConfig{}, "tie-breaker leader"},
		{RunOnceConfig{Witness: "192.0.2.30", WitnessToken: token}, "tie-breaker witness"},
		{RunOnceConfig{Witness: "192.0.2.30", WitnessToken: token, TieBreaker: "node:n1"}, "tie-breaker node:n1"},
		{RunOnceConfig{TieBreaker: primary.TieWitness}, "needs --witness"},
		{RunOnceConfig{Witness: "192.0.2.30"}, "--witness-token-file"},
		{RunOnceConfig{WitnessToken: token}, "token needs --witness"},
		{RunOnceConfig{Witness: "https://192.0.2.30/", WitnessToken: token}, "HOST:PORT"},
		{RunOnceConfig{Lease: time.Second}, "--run-lease 1s"},
		{RunOnceConfig{FenceReset: "/dev/watchdog99"}, "no such device"},
	} {
		if tt.c.Lease == 0 {
			tt.c.Lease = defaultRunLease
		}
		got := "tie-breaker " + string(tt.c.Tie())
		if err := tt.c.validate(); err != nil {
			got = err.Error()
		}
		if !strings.Contains(got, tt.want) {
			t.Errorf("%+v: %s; want %s", tt.c, got, tt.want)
		}
	}
}
