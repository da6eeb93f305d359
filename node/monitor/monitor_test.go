package monitor

import (
	"encoding/json"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes/fake"

	"github.com/mootkube/moot/node/control"
	"github.com/mootkube/moot/node/health"
)

func TestMetricsOfAStatus(t *testing.T) {
	var s control.Status
	if err := json.Unmarshal([]byte(`{"node":"n1","leader":"n1","term":3,"conflicts":4,
		"conditions":[{"code":"MemberDead"},{"code":"MemberDead"}],
		"members":[{"state":"alive","behind":7},{"state":"dead","behind":90},{"state":"dead"}],
		"runOnce":{"primary":true,"fenced":["n2"],"running":3,"pinned":["a"],"stopped":["b","c"],"frozen":["b"]},
		"leading":{"nodes":[{"substituted":2},{"substituted":3}]}}`), &s); err != nil {
		t.Fatal(err)
	}
	registry := prometheus.NewPedanticRegistry()
	registry.MustRegister(newCollector(NewWrites(), func() control.Status { return s }))
	families, err := registry.Gather()
	if err != nil || len(families) != len(Metrics()) {
		t.Fatalf("%d metrics: %v", len(families), err)
	}
	got := map[string]float64{}
	for _, family := range families {
		for _, series := range family.GetMetric() {
			name := family.GetName()
			for _, label := range series.GetLabel() {
				name += " " + label.GetValue()
			}
			got[name] = series.GetGauge().GetValue() + series.GetCounter().GetValue()
		}
	}
	for name, want := range map[string]float64{
		"moot_condition MemberDead warning": 2, "moot_condition DiskFull critical": 0, "moot_members dead": 2, "moot_is_leader": 1,
		"moot_leader_changes_total": 2, "moot_replication_lag_changes behind": 7, "moot_conflicts": 4, "moot_side_primary": 1,
		"moot_fenced_members": 1, "moot_run_once_pods running": 2, "moot_run_once_pods killed": 1, "moot_substitutes": 5,
	} {
		if value, exists := got[name]; !exists || value != want {
			t.Errorf("%s is %v (exists: %t), want %v", name, value, exists, want)
		}
	}
}

func TestShippedFilesUseKnownMetrics(t *testing.T) {
	for _, name := range []string{"alerts.yaml", "grafana.json"} {
		text, err := os.ReadFile("../../packages/monitoring/" + name)
		if err != nil {
			t.Fatal(err)
		}
		for _, used := range regexp.MustCompile(`moot_\w+`).FindAllString(string(text), -1) {
			if !slices.ContainsFunc(Metrics(), func(m Metric) bool { return m.Name == strings.TrimSuffix(used, "_bucket") }) {
				t.Errorf("%s uses %s, which does not exist", name, used)
			}
		}
		if strings.HasSuffix(name, ".json") && !json.Valid(text) {
			t.Errorf("%s is not JSON", name)
		}
	}
}

func TestNodeConditionHasOnlyTheNodesOwnProblems(t *testing.T) {
	node := &corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: "n1"}}
	node.Status.Conditions = []corev1.NodeCondition{{Type: corev1.NodeReady, Status: corev1.ConditionTrue}}
	client := fake.NewClientset(node)
	dead, full := health.New(health.MemberDead, "n2", "n2 does not answer"), health.New(health.DiskFull, "", "no space")
	for _, step := range []struct {
		conditions []health.Condition
		want       string
		writes     bool
	}{
		{nil, "True Healthy", true},
		{[]health.Condition{dead}, "True Healthy", false},
		{[]health.Condition{dead, full}, "False DiskFull", true},
	} {
		client.ClearActions()
		if err := publish(t.Context(), client, "n1", nodeCondition(step.conditions)); err != nil {
			t.Fatal(err)
		}
		wrote := len(client.Actions()) > 1
		node, err := client.CoreV1().Nodes().Get(t.Context(), "n1", metav1.GetOptions{})
		if err != nil {
			t.Fatal(err)
		}
		// Scripts often take the last condition for Ready.
		have := node.Status.Conditions
		if len(have) != 2 || string(have[0].Status)+" "+have[0].Reason != step.want || have[1].Type != corev1.NodeReady || wrote != step.writes {
			t.Errorf("want %s, written %t; got %+v, written %t", step.want, step.writes, have, wrote)
		}
	}
}
