package harm

import (
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mootkube/moot/testbed/heartbeat"
)

func cell(t *testing.T, name string) Cell {
	t.Helper()
	cells, err := Choose(name)
	if err != nil {
		t.Fatal(err)
	}
	return cells[0]
}

type outcomes = map[string]Outcome

// resultWith returns a result in which nothing happened to the other workloads.
func resultWith(c Cell, changed outcomes) Result {
	r := Result{Version: "v1", Workloads: outcomes{}}
	for _, w := range workloads(c.nodes) {
		o := changed[w.name]
		o.Pods = max(o.Pods, len(w.on))
		r.Workloads[w.name] = o
		r.Pods += o.Pods
	}
	return r
}

func outage(on Role, s Seconds) Outcome {
	return Outcome{Clients: map[Role]Requests{on: {Failed: 1, Outage: s}}}
}

func down(on Role) Outcome {
	return Outcome{Clients: map[Role]Requests{on: {Failed: 1, Outage: 5, Down: true}}}
}

func TestJudge(t *testing.T) {
	restarted := Outcome{Restarts: 1}
	for _, test := range []struct {
		name, cell     string
		moot, upstream outcomes
		harm           string // the start of the first finding
		exception      Exception
	}{
		{name: "nothing happens", cell: "cut-empty-20"},
		{"a second is noise", "cut-follower-3", outcomes{slow: outage(Leader, 4.2)}, outcomes{slow: outage(Leader, 3.2)}, "", ""},
		{"more is not", "cut-follower-3", outcomes{slow: outage(Leader, 4.3)}, outcomes{slow: outage(Leader, 3.2)}, "slow: outage of 4.3 s on the leader", ""},
		{"each side counts alone", "cut-empty-20", outcomes{slow: outage(Leader, 9)}, outcomes{slow: outage(Empty, 20)}, "slow: outage", ""},
		{"each workload counts alone", "crash-follower-20", outcomes{"bare": restarted}, outcomes{"job": restarted}, "bare: 1 containers restarted, upstream 0", ""},
		{"a machine without power restarts its pods", "crash-follower-20", outcomes{"bare": restarted}, outcomes{"bare": restarted}, "", ""},
		{"upstream excuses no broken guarantee", "stall-follower-25", outcomes{quick: restarted}, outcomes{quick: restarted}, "quick: 1 containers restarted, 0 may", ""},

		{"a frozen pod does not answer", "cut-all-20", outcomes{"job": outage(Follower, 25)}, nil, "", Frozen},
		{"but it is thawed", "cut-all-20", outcomes{"job": outage(Follower, 51)}, nil, "job: outage", ""},
		{"and nobody has replaced it", "cut-all-20", outcomes{"job": restarted}, nil, "job: 1 containers restarted", ""},
		{"unless another side was primary", "cut-follower-20", outcomes{"replicated": {Restarts: 2}}, nil, "", Frozen},
		{"which keeps its own pods", "cut-follower-20", outcomes{"replicated": {Restarts: 3}}, nil, "replicated: 3 containers", ""},
		{"a short cut freezes nothing", "cut-follower-3", outcomes{"job": outage(Follower, 3)}, nil, "job: outage", ""},
		{"nor does a stalled daemon", "stall-follower-25", outcomes{"nas": outage(Follower, 15)}, nil, "nas: outage", ""},
		{"until its pods are replaced", "kill-follower-400", outcomes{"nas": outage(Follower, 60)}, nil, "", Frozen},
		{"a cut elsewhere freezes nothing", "cut-empty-20", outcomes{"nas": outage(Follower, 15)}, nil, "nas: outage", ""},
		{"the follower of two needs the leader", "two-crash-leader-60", outcomes{"nas": down(Follower)}, nil, "", Frozen},
		{"a pinned pod does not", "two-crash-leader-60", outcomes{"database": down(Follower)}, nil, "database: did not answer", ""},

		{"connections to a silent machine", "cut-follower-20", outcomes{slow: {Reset: true}}, nil, "", Closed},
		{"to the last endpoint", "cut-follower-20", outcomes{"database": {Reset: true}}, nil, "database: a long-lived connection", ""},
		{"to a stalled node", "stall-follower-25", outcomes{slow: {Reset: true}}, nil, "slow: a long-lived connection", ""},
		{"to a restarted server", "crash-follower-20", outcomes{"database": {Restarts: 1, Reset: true}}, outcomes{"database": restarted}, "", ""},

		{"a substitute", "cut-follower-20", outcomes{quick: {Pods: 2}}, nil, "", Substitute},
		{"a loop", "crash-follower-60", outcomes{"bound": {Pods: 280}}, nil, "bound: 280 pods", ""},
		{"two writers", "cut-follower-20", outcomes{"nas": {TwoWriters: 0.1}}, nil, "nas: two nodes wrote", ""},
		{"a lost pod", "crash-follower-20", outcomes{"bare": {Lost: true}}, nil, "bare: did not come back", ""},
		{"upstream loses it too", "crash-follower-400", outcomes{"bare": {Lost: true}}, outcomes{"bare": {Lost: true}}, "", ""},
		{"an attached volume moves", "crash-follower-60", outcomes{"attached": down(Leader)}, outcomes{"attached": down(Leader)}, "attached: did not answer", ""},
		{"a local one does not", "crash-follower-60", outcomes{"local": down(Leader)}, outcomes{"local": down(Leader)}, "", ""},
		{"both sides run a Deployment", "cut-empty-120", outcomes{quick: down(Empty)}, outcomes{quick: down(Empty)}, "quick: did not answer on the empty", ""},
		{"a dead machine is replaced in seconds", "crash-both-60", outcomes{quick: outage(Empty, 11)}, outcomes{quick: outage(Empty, 60)}, "quick: answered on the empty after 11.0 s", ""},
		{"a shutdown fails no request", "shutdown-follower-20", outcomes{slow: outage(Leader, 0.1)}, outcomes{slow: outage(Leader, 20)}, "slow: 1 requests failed", ""},
	} {
		t.Run(test.name, func(t *testing.T) {
			c := cell(t, test.cell)
			v := Judge(c, resultWith(c, test.moot), Results{c.Name: resultWith(c, test.upstream)})
			if got := strings.Join(v.Harm, "; "); !strings.HasPrefix(got, test.harm) || (got == "") != (test.harm == "") {
				t.Errorf("harm %q, want %q", got, test.harm)
			}
			var want []Exception
			if test.exception != "" {
				want = []Exception{test.exception}
			}
			if !v.Compared || !slices.Equal(v.Exceptions, want) {
				t.Errorf("%+v, want the exceptions %v", v, want)
			}
		})
	}
}

func TestJudgeWithoutResults(t *testing.T) {
	c := cell(t, "cut-empty-20")
	if v := Judge(c, resultWith(c, outcomes{slow: outage(Leader, 9)}), nil); v.Compared || len(v.Harm) > 0 {
		t.Errorf("without upstream: %+v", v)
	}
	if v := Judge(c, Result{}, nil); len(v.Harm) != len(workloads(3)) {
		t.Errorf("an empty result: %+v", v)
	}
}

func TestCells(t *testing.T) {
	var faults time.Duration
	names := map[string]bool{}
	for _, c := range Cells() {
		if names[c.Name] || c.fault.describe() == "" || len(c.clients()) == 0 {
			t.Errorf("%s is there twice, has no description or has no clients", c.Name)
		}
		names[c.Name] = true
		faults += c.lasts
	}
	// A cell takes up to 100 s longer than its fault, with a new deployment.
	if pass := faults + time.Duration(len(names))*100*time.Second; pass > 2*time.Hour {
		t.Errorf("a pass may take %s", pass)
	}
}

func TestChoose(t *testing.T) {
	cells, err := Choose("stall-all-25", "stall-[al]*")
	if err != nil || len(cells) != 2 || cells[0].Name != "stall-all-25" || cells[1].Name != "stall-leader-25" {
		t.Errorf("got %v, %v", cells, err)
	}
	for _, pattern := range []string{"cut", "[", "--again"} {
		if _, err := Choose(pattern); err == nil {
			t.Errorf("%q was accepted", pattern)
		}
	}
}

func TestRestarts(t *testing.T) {
	before := []pod{{uid: "a", container: "1", restarts: 1}}
	for name, test := range map[string]struct {
		after []pod
		want  int
	}{
		"unchanged":           {before, 0},
		"beside a substitute": {[]pod{{uid: "b", container: "2"}, before[0]}, 0},
		"replaced":            {[]pod{{uid: "b", container: "2"}}, 1},
		"gone":                {nil, 1},
		"restarted twice":     {[]pod{{uid: "a", container: "3", restarts: 3}}, 2},
		"with a reset count":  {[]pod{{uid: "a", container: "2"}}, 1},
	} {
		if got := restarts(before, test.after); got != test.want {
			t.Errorf("%s: %d restarts, want %d", name, got, test.want)
		}
	}
}

func TestTwoWriters(t *testing.T) {
	// Each letter is a heartbeat, a second after the one before. a and A share a node.
	for beats, want := range map[string]time.Duration{"aaa": 0, "aabb": 0, "aAaA": 0, "aabbAA": 0, "ababb": time.Second, "abbba": 2 * time.Second} {
		var log []byte
		for i, p := range strings.Split(beats, "") {
			line, err := heartbeat.Beat{Process: heartbeat.Process{Identity: p, UID: p, Node: strings.ToLower(p)}, At: time.Duration(i) * time.Second}.Line()
			if err != nil {
				t.Fatal(err)
			}
			log = append(log, line...)
		}
		if got, err := twoWriters(append(log, "incomplete"...)); got != want || err != nil {
			t.Errorf("%s: %s, %v, want %s", beats, got, err, want)
		}
	}
	if _, err := twoWriters(nil); err == nil {
		t.Error("an empty log was accepted")
	}
}

func TestTable(t *testing.T) {
	cells, err := Choose("cut-all-20", "crash-follower-20", "stall-all-25", "cut-empty-3", "cut-empty-20")
	if err != nil {
		t.Fatal(err)
	}
	moot := Results{
		"cut-all-20":        resultWith(cells[0], outcomes{"job": outage(Follower, 25)}),
		"crash-follower-20": resultWith(cells[1], outcomes{"bare": {Restarts: 1, Lost: true}, quick: {Back: 7}}),
		"cut-empty-20":      resultWith(cells[4], nil),
	}
	got := Table(cells, moot, Results{"cut-all-20": resultWith(cells[0], nil), "stall-all-25": resultWith(cells[2], nil)})
	for _, want := range []string{
		"| `cut-all-20` | 0 / 0 | 1 / 0 | – / – | 25.0 / 0.0 | 16 / 16 | 0 / 0 | 0 / 0 | no harm except *frozen* |\n",
		"| `crash-follower-20` | 1 / – | – / – | 0 / – | 0.0 / – | 16 / – | 7 / – | never / – | **harm** |\n",
		"| `stall-all-25` | – / 0 |", "| Moot not measured |\n", "upstream not recorded |\n",
		"- *frozen*: a run-once pod", "- `crash-follower-20`: bare: did not come back.\n", "Not measured on either system: `cut-empty-3`.\n",
	} {
		if !strings.Contains(got, want) {
			t.Errorf("%q is missing in\n%s", want, got)
		}
	}
}

func TestResultsFile(t *testing.T) {
	file := filepath.Join(t.TempDir(), "results.json")
	results, err := ReadResults(file)
	if err != nil || len(results) != 0 {
		t.Fatalf("a missing file: %v, %v", results, err)
	}
	results["cut-all-20"] = resultWith(cell(t, "cut-all-20"), outcomes{"job": down(Follower)})
	if err := results.Write(file); err != nil {
		t.Fatal(err)
	}
	if again, err := ReadResults(file); err != nil || !reflect.DeepEqual(again, results) {
		t.Errorf("read %v, %v, want %v", again, err, results)
	}
	if err := os.WriteFile(file, []byte("{"), 0o644); err != nil {
		t.Fatal(err)
	}
	if _, err := ReadResults(file); err == nil {
		t.Error("a damaged file was accepted")
	}
}

// A record for other cells or workloads than today's must be made again.
func TestRecordFitsTheMatrix(t *testing.T) {
	record, err := ReadResults("upstream.json")
	if err != nil {
		t.Fatal(err)
	}
	for name, r := range record {
		for _, w := range workloads(cell(t, name).nodes) {
			if _, ok := r.Workloads[w.name]; !ok {
				t.Errorf("%s has no result for %s", name, w.name)
			}
		}
	}
}
