package term

import (
	"errors"
	"reflect"
	"testing"

	"github.com/mootkube/moot/gossip/crdt"
)

// at returns a revision of a node.
func at(n int64, node crdt.NodeNumber) int64 { return n<<16 | int64(node) }

// open returns the start of a term that node leads, beginning at revision first.
func open(number uint64, node crdt.NodeNumber, first, previous int64) Start {
	return Start{ID: ID{number, node}, First: first, Previous: previous}
}

func TestFork(t *testing.T) {
	common := Line{open(1, 1, at(10, 1), 0), open(2, 2, at(20, 2), at(19, 1))}
	left := common.Open(open(3, 1, at(30, 1), at(25, 2)))
	right := common.Open(open(4, 3, at(31, 3), at(28, 2)))
	for name, c := range map[string]struct {
		a, b         Line
		aLast, bLast int64
		want         int64
		ok           bool
	}{
		"behind":                   {common, common, at(22, 2), at(27, 2), at(22, 2), true},
		"followed the next":        {common, left, at(24, 2), at(40, 1), at(24, 2), true},
		"wrote after the takeover": {common, left, at(27, 2), at(40, 1), at(25, 2), true},
		"two parts":                {left, right, at(50, 1), at(60, 3), at(25, 2), true},
		"strangers":                {common, Line{open(1, 4, at(5, 4), 0)}, at(22, 2), at(6, 4), 0, false},
		"none yet":                 {nil, common, 0, at(22, 2), 0, false},
	} {
		for range 2 { // in both argument orders
			got, ok := Fork(c.a, c.aLast, c.b, c.bLast)
			if got != c.want || ok != c.ok {
				t.Errorf("%s: the histories diverge at %d (%v), want %d (%v)", name, got, ok, c.want, c.ok)
			}
			c.a, c.aLast, c.b, c.bLast = c.b, c.bLast, c.a, c.aLast
		}
	}
	if !TookOver(left, common) || TookOver(common, left) || TookOver(left, right) || TookOver(common, common) {
		t.Error("TookOver must be true only if the first history extends the second with a later term")
	}
}

func TestContains(t *testing.T) {
	l := Line{open(1, 1, at(10, 1), 0), open(2, 2, at(20, 2), at(15, 1)), open(3, 1, at(30, 1), at(25, 2))}
	for name, c := range map[string]struct {
		revision int64
		want     bool
	}{
		"first term":                 {at(12, 1), true},
		"of another node":            {at(12, 2), false},
		"before any term":            {at(9, 1), false},
		"written after the takeover": {at(17, 1), false},
		"last term":                  {at(35, 1), true},
		"not yet there":              {at(99, 1), false},
	} {
		if got := l.Contains(c.revision, at(40, 1)); got != c.want {
			t.Errorf("%s: contained %v, want %v", name, got, c.want)
		}
	}
}

func TestLineIsBounded(t *testing.T) {
	var l Line
	for i := range int64(3 * maxTerms) {
		l = l.Open(open(uint64(i+1), 1, at(i+1, 1), at(i, 1)))
	}
	if len(l) != maxTerms || l.Last().Number != 3*maxTerms {
		t.Errorf("%d terms, the last is %s", len(l), l.Last())
	}
	got, err := DecodeLine(l.Append(nil))
	if err != nil || !reflect.DeepEqual(got, l) {
		t.Errorf("the line does not round-trip: %v", err)
	}
}

func FuzzDecodeLine(f *testing.F) {
	f.Add(Line{open(1, 1, at(10, 1), 0), {ID: ID{2, 2}, First: at(20, 2), Previous: at(15, 1), Forgot: true}}.Append(nil))
	f.Add([]byte{})
	f.Fuzz(func(t *testing.T, b []byte) {
		l, err := DecodeLine(b)
		if err != nil {
			if !errors.Is(err, ErrMalformed) {
				t.Errorf("%v", err)
			}
			return
		}
		again, err := DecodeLine(l.Append(nil))
		if err != nil || len(again) != len(l) {
			t.Errorf("%v round-trips to %v, %v", l, again, err)
		}
	})
}
