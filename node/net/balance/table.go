package balance

import (
	"cmp"
	"reflect"
	"slices"
	"time"

	"k8s.io/apimachinery/pkg/types"

	"github.com/mootkube/moot/ebpf"
)

// table records the frontends of each Service. If several Services want one frontend, the oldest
// gets it. That happens when both sides of a partition assigned the same address.
type table struct {
	plans  map[types.NamespacedName]servicePlan
	owners map[ebpf.Frontend][]types.NamespacedName // oldest first
}

// servicePlan is one Service's entry in the table.
type servicePlan struct {
	created   time.Time
	frontends map[ebpf.Frontend]ebpf.Service
}

func newTable() *table {
	return &table{plans: map[types.NamespacedName]servicePlan{}, owners: map[ebpf.Frontend][]types.NamespacedName{}}
}

// change is an update to write to the kernel.
type change struct {
	set  map[ebpf.Frontend]ebpf.Service
	gone map[ebpf.Frontend]bool
}

func newChange() change {
	return change{set: map[ebpf.Frontend]ebpf.Service{}, gone: map[ebpf.Frontend]bool{}}
}

func (c change) empty() bool { return len(c.set) == 0 && len(c.gone) == 0 }

// put replaces the Service's plan and adds the resulting updates to c. A plan without frontends
// removes the Service.
func (t *table) put(name types.NamespacedName, next servicePlan, c change) {
	before := t.plans[name]
	if len(next.frontends) == 0 {
		delete(t.plans, name)
	} else {
		t.plans[name] = next
	}
	for f := range before.frontends {
		if _, still := next.frontends[f]; !still || !before.created.Equal(next.created) {
			t.removeOwner(f, name)
		}
	}
	for f := range next.frontends {
		t.addOwner(f, name)
	}
	for f := range before.frontends {
		if _, still := next.frontends[f]; !still {
			t.resolve(f, c)
		}
	}
	for f, s := range next.frontends {
		if old, had := before.frontends[f]; had && t.owners[f][0] == name && before.created.Equal(next.created) && same(old, s) {
			continue
		}
		t.resolve(f, c)
	}
}

// same compares two services, ignoring the order of backends.
func same(a, b ebpf.Service) bool {
	a.Backends, b.Backends = sorted(a.Backends), sorted(b.Backends)
	a.Draining, b.Draining = sorted(a.Draining), sorted(b.Draining)
	return reflect.DeepEqual(a, b)
}

func sorted(backends []ebpf.Backend) []ebpf.Backend {
	return slices.SortedFunc(slices.Values(backends), func(a, b ebpf.Backend) int { return a.Addr.Compare(b.Addr) })
}

// resolve records the frontend's current owner in c, or its removal.
func (t *table) resolve(f ebpf.Frontend, c change) {
	delete(c.set, f)
	delete(c.gone, f)
	if candidates := t.owners[f]; len(candidates) > 0 {
		c.set[f] = t.plans[candidates[0]].frontends[f]
		return
	}
	c.gone[f] = true
}

func (t *table) addOwner(f ebpf.Frontend, name types.NamespacedName) {
	candidates := t.owners[f]
	if slices.Contains(candidates, name) {
		return
	}
	at, _ := slices.BinarySearchFunc(candidates, name, func(a, b types.NamespacedName) int {
		return cmp.Or(t.plans[a].created.Compare(t.plans[b].created), cmp.Compare(a.String(), b.String()))
	})
	t.owners[f] = slices.Insert(candidates, at, name)
}

func (t *table) removeOwner(f ebpf.Frontend, name types.NamespacedName) {
	candidates := slices.DeleteFunc(t.owners[f], func(n types.NamespacedName) bool { return n == name })
	if len(candidates) == 0 {
		delete(t.owners, f)
		return
	}
	t.owners[f] = candidates
}

// all returns every frontend with the service of its owner.
func (t *table) all() map[ebpf.Frontend]ebpf.Service {
	out := make(map[ebpf.Frontend]ebpf.Service, len(t.owners))
	for f, candidates := range t.owners {
		out[f] = t.plans[candidates[0]].frontends[f]
	}
	return out
}
