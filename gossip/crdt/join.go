package crdt

import (
	"bytes"
	"cmp"
	"slices"
	"strings"
)

// joiner joins the writers and values of one incarnation and collects the conflicts.
type joiner struct {
	key, uid  string
	a, b      side
	at        []step // path from the root to the current field
	conflicts []Conflict
}

type side struct {
	seen  Vector
	value *node
}

type step struct{ form, name string }

// joinField joins one field of both sides, in the order described at [writers]. The newer write of
// the whole field wins, including all children. If both sides have the same write, the children are
// joined.
func (j *joiner) joinField(ac *writers, av *node, bc *writers, bv *node) (*writers, *node) {
	switch c := ac.lastWrite().compare(bc.lastWrite()); {
	case c > 0:
		j.noteLost(bc, bv, j.a.seen, ac, av)
		return ac, av
	case c < 0:
		j.noteLost(ac, av, j.b.seen, bc, bv)
		return bc, bv
	}
	switch {
	case ac.unchangedBelow() && bc.unchangedBelow():
		return cmp.Or(ac, bc), pick(av, bv)
	case ac.unchangedBelow():
		return bc, bv
	case bc.unchangedBelow():
		return ac, av
	case ac.form > bc.form:
		j.noteLost(bc, bv, j.a.seen, ac, av)
		return ac, av
	case ac.form < bc.form:
		j.noteLost(ac, av, j.b.seen, bc, bv)
		return bc, bv
	case ac.form == formFields:
		return j.objects(ac, av, bc, bv)
	}
	return j.lists(ac, av, bc, bv)
}

// lastWrite returns the write that last replaced the whole field, or zero if it is the parent's.
func (c *writers) lastWrite() tag {
	if c == nil {
		return tag{}
	}
	return c.whole
}

// unchangedBelow reports whether no child has changed since the field was last replaced.
func (c *writers) unchangedBelow() bool { return c == nil || c.form == "" }

// pick chooses between two values that come from the same write. They should be equal. If they are
// not, every replica picks the same one.
func pick(av, bv *node) *node {
	switch {
	case av == nil || bv == nil:
		return cmp.Or(av, bv)
	case av.equal(bv) || bytes.Compare(av.append(nil), bv.append(nil)) > 0:
		return av
	}
	return bv
}

// joinContainer returns the joined writers of an object or list, without its children. It also
// reports whether the container remains if it ends up empty.
func joinContainer(ac *writers, av *node, bc *writers, bv *node) (out *writers, stays bool) {
	out = &writers{whole: ac.whole, form: ac.form}
	switch win := ac; {
	case ac.marker.isZero() && bc.marker.isZero():
		return out, av.empty() || bv.empty()
	default:
		if bc.marker.compare(ac.marker) > 0 {
			win = bc
		}
		out.marker, out.isEmpty = win.marker, win.isEmpty
		return out, win.isEmpty
	}
}

// union calls f, in name order, for each child that has a writer on either side.
func union(ac, bc *writers, f func(name string, a, b *writers)) {
	a, b := ac.children, bc.children
	for len(a) > 0 || len(b) > 0 {
		switch {
		case len(b) == 0 || len(a) > 0 && a[0].name < b[0].name:
			f(a[0].name, a[0].at, nil)
			a = a[1:]
		case len(a) == 0 || b[0].name < a[0].name:
			f(b[0].name, nil, b[0].at)
			b = b[1:]
		default:
			f(a[0].name, a[0].at, b[0].at)
			a, b = a[1:], b[1:]
		}
	}
}

// joinChild joins one child. A side that has no writer for the child has not changed it.
func (j *joiner) joinChild(out *writers, name string, ac *writers, av *node, bc *writers, bv *node) *node {
	j.at = append(j.at, step{out.form, name})
	defer func() { j.at = j.at[:len(j.at)-1] }()
	c, v := bc, bv
	switch {
	case bc == nil:
		c, v = ac, av
	case ac != nil:
		c, v = j.joinField(ac, av, bc, bv)
	}
	out.children = append(out.children, child[*writers]{name, c})
	return v
}

func (j *joiner) objects(ac *writers, av *node, bc *writers, bv *node) (*writers, *node) {
	out, stays := joinContainer(ac, av, bc, bv)
	v := &node{kind: object}
	union(ac, bc, func(name string, a, b *writers) {
		if n := j.joinChild(out, name, a, av.get(name), b, bv.get(name)); n != nil {
			v.members = append(v.members, member{name, n})
		}
	})
	for _, n := range []*node{av, bv} {
		if n == nil || n.kind != object {
			continue
		}
		for _, m := range n.members {
			if out.child(m.name) == nil {
				v.members = append(v.members, member{m.name, pick(av.get(m.name), bv.get(m.name))})
			}
		}
	}
	slices.SortFunc(v.members, func(a, b member) int { return strings.Compare(a.name, b.name) })
	v.members = slices.CompactFunc(v.members, func(a, b member) bool { return a.name == b.name })
	if len(v.members) == 0 && !stays {
		return out, nil
	}
	return out, v
}

// items is a list indexed by item name.
type items struct {
	names  []string
	byName map[string]*node
}

func itemsOf(n *node, form string) (items, bool) {
	names, ok := itemNames(n, form)
	if !ok {
		return items{}, false
	}
	if strings.HasPrefix(form, formUnordered) {
		for i := range names {
			names[i] = anyVersion(names[i])
		}
	}
	all := items{names, make(map[string]*node, len(names))}
	for i, name := range names {
		all.byName[name] = n.items[i]
	}
	return all, true
}

func (j *joiner) lists(ac *writers, av *node, bc *writers, bv *node) (*writers, *node) {
	form := ac.form
	ai, aok := itemsOf(av, form)
	bi, bok := itemsOf(bv, form)
	switch {
	case aok && !bok:
		return ac, av
	case bok && !aok:
		return bc, bv
	case !aok:
		if pick(av, bv) == av {
			return ac, av
		}
		return bc, bv
	}
	out, stays := joinContainer(ac, av, bc, bv)
	alive := map[string]*node{}
	union(ac, bc, func(name string, a, b *writers) {
		n := j.joinChild(out, name, a, ai.byName[name], b, bi.byName[name])
		if strings.HasPrefix(form, formUnordered) {
			if n = withKeyFields(form, name, n); n != nil && n.kind == object && n.get("apiVersion") == nil {
				n.set("apiVersion", appliedIn(a, ai.byName[name], b, bi.byName[name]))
			}
		}
		if n != nil {
			alive[name] = n
		}
	})
	for _, side := range []items{ai, bi} {
		for _, name := range side.names {
			if out.child(name) == nil {
				alive[name] = pick(ai.byName[name], bi.byName[name])
			}
		}
	}
	names := orderItems(out, ac, ai.names, bc, bi.names, alive)
	if len(names) == 0 && !stays {
		return out, nil
	}
	v := &node{kind: list}
	for _, name := range names {
		v.items = append(v.items, alive[name])
	}
	return out, v
}

// orderItems sorts the remaining items. Items named by the newest ordering write come first, in
// that order. The others follow, oldest first. It records the order in out.
func orderItems(out, ac *writers, an []string, bc *writers, bn []string, alive map[string]*node) []string {
	rest := make([]string, 0, len(alive))
	for name := range alive {
		rest = append(rest, name)
	}
	if strings.HasPrefix(out.form, formUnordered) {
		slices.Sort(rest)
		return rest
	}
	seq := func(c *writers, names []string) []string {
		if c.seq != nil {
			return c.seq
		}
		return names
	}
	order := seq(ac, an)
	if bc.order.compare(ac.order) > 0 || bc.order == ac.order && len(order) < len(seq(bc, bn)) {
		order = seq(bc, bn)
	}
	out.order = ac.order
	if bc.order.compare(ac.order) > 0 {
		out.order = bc.order
	}
	place := make(map[string]int, len(order))
	for i, name := range order {
		place[name] = i + 1
	}
	last := len(order) + 1
	slices.SortFunc(rest, func(x, y string) int {
		px, py := cmp.Or(place[x], last), cmp.Or(place[y], last)
		return cmp.Or(cmp.Compare(px, py), out.child(x).lastWrite().compare(out.child(y).lastWrite()), cmp.Compare(x, y))
	})
	if !out.order.isZero() && !slices.Equal(order, rest) {
		out.seq = order
		if out.seq == nil {
			out.seq = []string{}
		}
	}
	return rest
}
