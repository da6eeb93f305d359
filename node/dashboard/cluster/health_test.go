package cluster

import (
	"slices"
	"strings"
	"testing"

	"github.com/mootkube/moot/node/dashboard"
)

func TestProblemsAndUsage(t *testing.T) {
	api := newAPI()
	api.set(statusPath, 200, `{"node":"n1","members":[{"name":"n1","state":"alive"},{"name":"n2","state":"alive"},{"name":"n3","state":"dead"}],
		"conditions":[{"code":"MemberDead","severity":"warning","message":"n3 does not answer","remedy":"start it"}]}`)
	node := func(name, ready string) string {
		return `{"metadata":{"name":"` + name + `"},"status":{"capacity":{"cpu":"4"},"conditions":[
			{"type":"MootHealthy","status":"False","reason":"DiskFull","message":"no space"},{"type":"Ready","status":"` + ready + `"}]}}`
	}
	api.set("/api/v1/nodes", 200, `{"items":[`+node("n1", "True")+","+node("n2", "True")+","+node("n3", "Unknown")+`]}`)
	const stats = "/api/v1/nodes/n1/proxy/stats/summary"
	api.set(stats, 200, `{"node":{"cpu":{"usageNanoCores":1000000000},"memory":{"workingSetBytes":1073741824,"availableBytes":1073741824},
		"fs":{"capacityBytes":10737418240,"availableBytes":1073741824}}}`)
	r, err := begin(t, api)
	if err != nil {
		t.Fatal(err)
	}
	if want := []dashboard.Problem{
		{Node: "n1", Severity: "warning", Code: "MemberDead", Message: "n3 does not answer", Remedy: "start it"},
		{Node: "n2", Severity: "critical", Code: "DiskFull", Message: "no space", Remedy: "run moot status on n2"},
	}; !slices.Equal(r.Objects.Problems, want) {
		t.Errorf("problems are %+v", r.Objects.Problems)
	}
	members := r.Objects.Members
	if members[0].Usage != (dashboard.Usage{CPU: "25 % of 4 cores", Memory: "50 % of 2 GiB", Disk: "90 % of 10 GiB"}) || members[1].Usage != (dashboard.Usage{}) || len(r.Objects.Omitted) > 0 {
		t.Errorf("members are %+v, omitted is %q", members, r.Objects.Omitted)
	}

	code, body := forbid("get nodes/proxy")
	api.set(stats, code, body)
	if r, err = begin(t, api); err != nil || !strings.Contains(strings.Join(r.Objects.Omitted, "\n"), "Use of CPU, memory and disk: ") {
		t.Errorf("without permission: %+v, %v", r.Objects, err)
	}
}
