package cluster

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/mootkube/moot/node/dashboard"
	"github.com/mootkube/moot/sched/partition"
)

func TestPodNotes(t *testing.T) {
	pod := func(name, annotation, value string) string {
		return fmt.Sprintf(`{"cells":["1/1","Running"],"object":{"metadata":{"name":%q,"uid":%[1]q,"annotations":{%q:%q}}}}`, name, annotation, value)
	}
	event := func(pod, reason string, second, serial int) string {
		return fmt.Sprintf(`{"metadata":{"name":"%s.%d"},"involvedObject":{"kind":"Pod","namespace":"ns","name":%[1]q,"uid":%[1]q},"reason":%[3]q,"lastTimestamp":"2026-01-01T00:00:%02[4]dZ"}`,
			pod, serial, reason, second)
	}
	api := newAPI()
	api.set("/api/v1/pods", 200, `{"columnDefinitions":[{"name":"Ready"},{"name":"Status"}],"rows":[`+strings.Join([]string{
		pod("thawed", "a", ""), pod("killed", "a", ""), pod("frozen-again", "a", ""),
		pod("original", partition.Substituted, "n3"), pod("substitute", partition.SubstituteFor, "n3"),
		pod("moved", partition.MovedFrom, "n3"), pod("db", partition.PinnedAnnotation, "data,log"),
	}, ",")+`]}`)
	api.set("/api/v1/events", 200, `{"items":[`+strings.Join([]string{
		event("frozen-again", "Frozen", 9, 1), event("frozen-again", "Thawed", 2, 2),
		event("killed", "Frozen", 1, 1), event("killed", "Fenced", 2, 2),
		event("thawed", "Frozen", 1, 1), event("thawed", "Thawed", 1, 2),
	}, ",")+`]}`)
	r, err := begin(t, api)
	if err != nil {
		t.Fatal(err)
	}
	var got []string
	for _, p := range r.Objects.Pods {
		got = append(got, strings.TrimSpace(p.Name+" "+p.Status+" "+p.Note))
	}
	want := []string{
		"frozen-again Frozen", "original Running original; has a substitute", "substitute Running substitute for a pod on n3",
		"moved Running replaced a pod on n3", "db Running pinned by data, log", "thawed Running", "killed Running",
	}
	if !slices.Equal(got, want) {
		t.Errorf("pods are\n%q, want\n%q", got, want)
	}
	if list := r.Objects.Reactions; len(list) != 6 || list[0].Object != "Pod ns/frozen-again" || list[0].Reason != "Frozen" {
		t.Errorf("reactions are %+v, want the newest first", list)
	}
}

// The states are the same whether or not the user may read the member's status.
func TestStalledAndStopping(t *testing.T) {
	node := func(name, ready, taint, value string) string {
		return fmt.Sprintf(`{"metadata":{"name":%q},"spec":{"taints":[{"key":%q,"value":%q}]},"status":{"conditions":[{"type":"Ready","status":%q}]}}`, name, taint, value, ready)
	}
	api := newAPI()
	api.set("/api/v1/nodes", 200, `{"items":[`+strings.Join([]string{
		node("n1", "True", "other", ""), node("n2", "Unknown", "moot.local/member-away", "stalled"),
		node("n3", "True", partition.TaintShuttingDown, ""), node("n4", "Unknown", partition.TaintShuttingDown, ""),
	}, ",")+`]}`)
	for _, code := range []int{200, 404} {
		api.set(statusPath, code, `{"members":[{"name":"n1","state":"alive"},{"name":"n2","state":"stalled"},{"name":"n3","state":"alive"},{"name":"n4","state":"dead"}]}`)
		r, err := begin(t, api)
		if err != nil {
			t.Fatal(err)
		}
		got := rows(r.Moments[0].Nodes, func(n *dashboard.Node) dashboard.State { return n.State })
		if want := []dashboard.State{dashboard.On, dashboard.Stalled, dashboard.Stopping, dashboard.Off}; !slices.Equal(got, want) {
			t.Errorf("status with code %d: states are %q, want %q", code, got, want)
		}
	}
}

func TestHistoryOfStallAndShutdown(t *testing.T) {
	var h history
	var r dashboard.Record
	for i, state := range []dashboard.State{
		dashboard.On, dashboard.Suspect, dashboard.Stalled, dashboard.Stalled, dashboard.On, dashboard.Stopping, dashboard.Off, dashboard.Stopping, dashboard.On,
	} {
		h.note(&r, float64(i), []dashboard.Node{{Name: "n1", State: state}}, 0)
	}
	got := rows(r.Events, func(e *dashboard.Event) string { return e.Text })
	if want := []string{"n1 is stalled", "n1 answers again", "n1 shuts down", "n1 is dead", "n1 is back"}; !slices.Equal(got, want) {
		t.Errorf("events are %q, want %q", got, want)
	}
}
