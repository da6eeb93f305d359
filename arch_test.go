// Package moot_test checks the code against the architecture's import table.
package moot_test

import (
	"encoding/json"
	"errors"
	"io"
	"os/exec"
	"slices"
	"strings"
	"testing"
)

const module = "github.com/mootkube/moot/"

// mayImport lists, for each package tree, the other trees that it may import directly. Data and
// imports flow one way, down; see ARCHITECTURE.md.
var mayImport = map[string][]string{
	"cmd/moot":      {"node", "node/dashboard", "node/health", "node/shim", "gossip/wake"},
	"cmd/moot-shim": {"node/shim"},
	"node/shim":     {"node/net/host", "node/fence"},
	"cmd/testbed":   {"testbed"},
	"node": {
		"sched", "sched/nodes", "sched/scaler", "sched/loadbalancer", "sched/kube", "sched/partition", "ebpf", "gossip/etcd", "gossip/store", "gossip/crdt", "gossip",
		"gossip/primary", "gossip/ping", "gossip/wake", "node/net/host", "node/fence", "node/atomicfile", "node/health",
	},
	"node/dashboard":     {"node/atomicfile", "node/health", "sched/partition"},
	"node/health":        {},
	"node/fence":         {"node/atomicfile", "gossip/ping"},
	"node/atomicfile":    {},
	"node/net/host":      {},
	"sched":              {"sched/nodes", "sched/services", "sched/scaler", "sched/kube", "sched/partition", "sched/autoscale", "gossip/wake"},
	"sched/services":     {"sched/loadbalancer", "sched/kube", "gossip/wake"},
	"sched/scaler":       {"sched/nodes", "sched/autoscale", "sched/kube", "gossip/wake"},
	"sched/nodes":        {"sched/rebalance", "sched/autoscale", "sched/partition", "sched/kube", "gossip/wake"},
	"sched/rebalance":    {"sched/autoscale", "sched/partition"},
	"sched/autoscale":    {"sched/autoscale/externalgrpc", "sched/partition"},
	"sched/loadbalancer": {"sched/partition"},
	"sched/kube":         {},
	"sched/partition":    {},
	// A protocol that third-party programs also use.
	"sched/autoscale/externalgrpc": {},
	"ebpf":                         {},
	"gossip/etcd":                  {"gossip/store"},
	"gossip":                       {"gossip/ping", "gossip/history", "gossip/exchange", "gossip/gather", "gossip/wake", "gossip/wire", "gossip/store", "gossip/term", "gossip/crdt"},
	// Runs complete members, assembled the same way as in the node.
	"cmd/bench-etcd":       {"gossip/etcd", "gossip", "gossip/store", "gossip/crdt"},
	"gossip/store":         {"gossip/store/disk", "gossip/wake", "gossip/term", "gossip/crdt"},
	"gossip/store/disk":    {},
	"gossip/history":       {"gossip/gather", "gossip/wake", "gossip/wire", "gossip/store", "gossip/term", "gossip/crdt"},
	"gossip/exchange":      {"gossip/store", "gossip/wake", "gossip/wire", "gossip/crdt"},
	"gossip/primary":       {"gossip/wake", "gossip/wire"},
	"gossip/simulate/once": {"gossip/primary"},
	"gossip/ping":          {},
	"gossip/gather":        {},
	"gossip/wake":          {},
	"gossip/wire":          {"gossip/crdt"},
	"gossip/term":          {"gossip/crdt"},
	"gossip/crdt":          {},
	"testbed":              {"sched/autoscale/externalgrpc"},
	"cmd/bench-services":   {"node", "ebpf"},
	"testbed/play":         {"testbed", "node/dashboard"},
}

// onlyIn lists the only package trees that may import an external module.
var onlyIn = map[string][]string{
	"github.com/cilium/ebpf":              {"ebpf"},
	"github.com/containerd/containerd/v2": {"node/runtime", "node/shim"},
	"github.com/hashicorp/serf":           {"gossip"},
	"github.com/hashicorp/memberlist":     {"gossip"},
	"github.com/cockroachdb/pebble/v2":    {"gossip/store"},
}

// without lists the external modules that a package tree must not depend on, even indirectly. This
// keeps its tests fast.
var without = map[string][]string{
	"gossip/crdt":  {"k8s.io/", "google.golang.org/grpc", "github.com/cockroachdb/pebble"},
	"gossip/store": {"k8s.io/kubernetes", "k8s.io/apiserver"},
	"testbed":      {"k8s.io/kubernetes"},
	"ebpf":         {"k8s.io/"},
	// Runs several times for every pod.
	"cmd/moot-shim": {"k8s.io/client-go", "k8s.io/kubernetes"},
}

// with lists the packages that a binary must embed, because the machine may lack their data.
var with = map[string][]string{
	"cmd/moot": {"time/tzdata"}, // time zones of CronJobs
}

type pkg struct {
	ImportPath string
	Imports    []string
	Deps       []string
}

func TestImportTable(t *testing.T) {
	for _, p := range list(t) {
		from := strings.TrimPrefix(p.ImportPath, module)
		room := roomOf(from)
		if room == "" {
			t.Errorf("%s is not covered by the import table", from)
			continue
		}
		for _, imp := range p.Imports {
			checkImport(t, room, from, imp)
		}
		for _, need := range with[from] {
			if !slices.Contains(p.Deps, need) {
				t.Errorf("%s must import %s", from, need)
			}
		}
		for _, bad := range without[room] {
			for _, dep := range p.Deps {
				if strings.HasPrefix(dep, bad) {
					t.Errorf("%s depends on %s; %s must build without %s", from, dep, room, bad)
					break
				}
			}
		}
	}
}

// layers lists the top-level folders from the highest to the lowest.
var layers = []string{"cmd", "testbed", "node", "sched", "ebpf", "gossip"}

// TestTablePointsDown keeps the table itself from allowing an import of a higher layer.
func TestTablePointsDown(t *testing.T) {
	layerOf := func(room string) int {
		top, _, _ := strings.Cut(room, "/")
		return slices.Index(layers, top)
	}
	for room, targets := range mayImport {
		for _, target := range targets {
			if layerOf(target) < layerOf(room) {
				t.Errorf("%s may import %s, which is in a higher layer", room, target)
			}
		}
	}
}

func checkImport(t *testing.T, room, from, imp string) {
	t.Helper()
	if to, ours := strings.CutPrefix(imp, module); ours {
		if target := roomOf(to); target != room && !slices.Contains(mayImport[room], target) {
			t.Errorf("%s imports %s: %s may import only %v", from, to, room, mayImport[room])
		}
		return
	}
	for outside, rooms := range onlyIn {
		if (imp == outside || strings.HasPrefix(imp, outside+"/")) && !containsPrefix(rooms, from) {
			t.Errorf("%s imports %s: only %v may", from, imp, rooms)
		}
	}
}

// roomOf returns the most specific package tree in mayImport that contains the package.
func roomOf(path string) string {
	best := ""
	for room := range mayImport {
		if (path == room || strings.HasPrefix(path, room+"/")) && len(room) > len(best) {
			best = room
		}
	}
	return best
}

func containsPrefix(rooms []string, path string) bool {
	for _, room := range rooms {
		if path == room || strings.HasPrefix(path, room+"/") {
			return true
		}
	}
	return false
}

func list(t *testing.T) []pkg {
	t.Helper()
	out, err := exec.CommandContext(t.Context(), "go", "list", "-json=ImportPath,Imports,Deps", "./cmd/...", "./node/...", "./gossip/...", "./sched/...", "./ebpf/...", "./testbed/...").Output()
	if err != nil {
		if exit, ok := errors.AsType[*exec.ExitError](err); ok {
			t.Fatalf("go list: %v\n%s", err, exit.Stderr)
		}
		t.Fatalf("go list: %v", err)
	}
	var pkgs []pkg
	for dec := json.NewDecoder(strings.NewReader(string(out))); ; {
		var p pkg
		err := dec.Decode(&p)
		if errors.Is(err, io.EOF) {
			return pkgs
		}
		if err != nil {
			t.Fatalf("read go list: %v", err)
		}
		pkgs = append(pkgs, p)
	}
}
