package gossip_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/mootkube/moot/gossip/store"
)

// Every object that a store accepts replicates, even if two stores have changed it.
func TestLargestObjects(t *testing.T) {
	all := threeMachines(t)
	large := strings.Repeat("x", store.MaxRequestBytes-1000)
	for i := range 4 {
		all[i%3].put(fmt.Sprintf("/registry/pods/default/p%d", i), pod("p", large))
	}
	eventually(t, "stores agree", func() bool { return agreed(all...) })
	for _, m := range all[:2] {
		m.put("/registry/pods/default/p0", pod("p", large+m.name))
	}
	eventually(t, "stores agree on the object that both changed", func() bool { return agreed(all...) })
	if got := all[2].get("/registry/pods/default/p0"); len(got) < len(large) {
		t.Errorf("%d bytes arrived", len(got))
	}
}
