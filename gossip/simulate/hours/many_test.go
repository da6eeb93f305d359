package hours

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/mootkube/moot/gossip/simulate"
)

// TestManyMembers checks that terms are stable when there are more live members than a term can
// have.
func TestManyMembers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newMachines(t, 9, 1, nil)
		simulate.Pass(5 * time.Second)
		terms := len(m.of(m.Nodes[0]).Position().Terms)
		if terms > 50 { // usually 3 to 5; about 20 in one start out of a hundred
			t.Errorf("%d terms began in the first seconds", terms)
		}
		simulate.Pass(10 * time.Second)
		if now := len(m.of(m.Nodes[0]).Position().Terms); now != terms {
			t.Errorf("%d more terms began without any fault", now-terms)
		}
	})
}
