package store

import (
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/mootkube/moot/gossip/crdt"
	"github.com/mootkube/moot/gossip/term"
)

// TestRestoredLeaderSkipsLostDots: a leader's disk is restored to an earlier state, and it copies
// its lost changes from the next leader. When it leads again, it does not reuse their dots.
func TestRestoredLeaderSkipsLostDots(t *testing.T) {
	cfg := testConfig(t)
	fs := vfs.NewCrashableMem()
	cfg.Node, cfg.BallastBytes, cfg.FS = 1, 0, fs
	a, stop := start(t, cfg)
	b := member(t, 2)
	one, two, three := term.ID{Number: 1, Leader: 1}, term.ID{Number: 2, Leader: 2}, term.ID{Number: 3, Leader: 1}
	lead(t, a, one)
	a.Confirm(one, 1<<62)
	put(t, a, "/registry/pods/before", "1")
	before := fs.CrashClone(vfs.CrashCloneCfg{})
	putMany(t, a, "/registry/lost/", sequenceReserve+2000)
	follow(t, a, b, one).pull()
	stop()
	lead(t, b, two)
	b.Confirm(two, 1<<62)

	cfg.FS = before
	a, _ = start(t, cfg)
	follow(t, b, a, two).pull()
	had := b.Vector()
	lead(t, a, three, b)
	a.Confirm(three, 1<<62)
	put(t, a, "/registry/pods/after", "1")
	it, _ := a.view.Load().items.Get(&item{key: []byte("/registry/pods/after")})
	if dot := it.newest().dot; had.Covers(dot) {
		t.Errorf("change %s reuses the dot of a lost change: the other replica covers %s", dot, crdt.Dot{Origin: dot.Origin, Seq: had[dot.Origin]})
	}
}
