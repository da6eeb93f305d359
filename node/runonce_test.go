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
	"github.com/mootkube/moot/node/config"
)

// Every later version must be able to read this format.
const storedPrimary = `{"promised":{"number":7,"leader":"a"},"record":{"term":{"number":7,"leader":"a"},"formed":true,
"components":[{"members":[{"name":"n1","id":"a","stopsWithinNs":12000000000}],"decider":"a"}],
"absent":[{"name":"n2","id":"b"}],"parked":[{"name":"n3","id":"c","identities":["ns/db-0"]}]}}`

func TestPrimaryFile(t *testing.T) {
	file := filepath.Join(t.TempDir(), config.PrimaryFile)
	if state, err := loadPrimary(file); err != nil || !reflect.DeepEqual(state, primary.State{}) {
		t.Errorf("a directory of an older version: %+v, %v", state, err)
	}
	ballot := primary.Ballot{Number: 7, Leader: "a"}
	want := primary.State{Promised: ballot, Record: primary.Record{
		Ballot: ballot, Formed: true, Absent: []primary.Member{{Name: "n2", ID: "b"}},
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
