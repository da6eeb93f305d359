package node

import (
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mootkube/moot/gossip"
	"github.com/mootkube/moot/gossip/primary"
)

// Every later version must be able to read this format.
const storedPrimary = `{"promised":{"number":7,"leader":"a"},"record":{"term":{"number":7,"leader":"a"},"formed":true,
"components":[{"members":[{"name":"n1","id":"a","stopsWithinNs":12000000000}],"decider":"a"}],
"absent":[{"name":"n2","id":"b"}],"parked":[{"name":"n3","id":"c","identities":["ns/db-0"]}]}}`

func TestPrimaryFile(t *testing.T) {
	file := filepath.Join(t.TempDir(), primaryFile)
	if state, err := loadPrimary(file); err != nil || !reflect.DeepEqual(state, primary.State{}) {
		t.Errorf("a directory of an older version: %+v, %v", state, err)
	}
	term := primary.Term{Number: 7, Leader: "a"}
	want := primary.State{Promised: term, Record: primary.Record{
		Term: term, Formed: true, Absent: []primary.Member{{Name: "n2", ID: "b"}},
		Components: []primary.Component{{Members: []primary.Member{{Name: "n1", ID: "a", StopsWithin: 12 * time.Second}}, Decider: "a"}},
		Parked:     []primary.Parked{{Member: primary.Member{Name: "n3", ID: "c"}, Identities: []string{"ns/db-0"}}},
	}}
	for _, write := range []func() error{
		func() error { return savePrimary(file, want) },
		func() error { return os.WriteFile(file, []byte(storedPrimary), 0o600) },
	} {
		if err := write(); err != nil {
			t.Fatal(err)
		}
		if got, err := loadPrimary(file); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%+v, %v", got, err)
		}
	}
	if err := os.Truncate(file, 40); err != nil {
		t.Fatal(err)
	}
	if _, err := loadPrimary(file); err == nil || !strings.Contains(err.Error(), "delete it while") {
		t.Errorf("a damaged file: %v", err)
	}
}

func TestOlderMembersAreNamed(t *testing.T) {
	members, older := voters([]gossip.MemberRecord{{Name: "n1", Machine: "a", RunOnce: true}, {Name: "n2", Machine: "b"}})
	if len(members) != 2 || !slices.Equal(older, []string{"n2"}) {
		t.Errorf("members %v, older %v", members, older)
	}
}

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
		got := "tie-breaker " + string(tt.c.tieBreaker())
		if err := tt.c.validate(); err != nil {
			got = err.Error()
		}
		if !strings.Contains(got, tt.want) {
			t.Errorf("%+v: %s; want %s", tt.c, got, tt.want)
		}
	}
}
