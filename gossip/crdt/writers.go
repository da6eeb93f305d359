package crdt

import (
	"encoding/binary"
	"slices"
)

// Limits on the size of a writers tree. They are enforced at each local write.
const (
	maxWrites = 24   // distinct writes; above this, the new write takes over the fields of the oldest
	maxTags   = 1000 // tags in the tree; above this, the new write counts as replacing the whole object
)

// writers is a tree that records the last write of each field of a value.
//
// Each node is an element of a lattice. It is ordered first by the write that last replaced the
// whole field, and then by the changes below the field since that write. So if two writes replace
// the same field, the newer one wins completely. A change inside a field is lost when another write
// replaces or removes that field.
type writers struct {
	whole    tag // last write that replaced the whole field; zero: same as the parent
	marker   tag // last write that set isEmpty: whether a field without children is empty or absent
	isEmpty  bool
	order    tag      // last write that ordered the items
	seq      []string // the order set by that write; nil if it is the current order
	form     string
	children []child[*writers] // sorted by name
}

func (c *writers) child(name string) *writers {
	if c == nil {
		return nil
	}
	if i, ok := findChild(c.children, name); ok {
		return c.children[i].at
	}
	return nil
}

// add records that the write t changed the fields in p.
func (c *writers) add(p *paths, t tag) {
	if p.empty() {
		return
	}
	if p.whole || c.form != "" && c.form != p.form {
		*c = writers{whole: t}
		return
	}
	c.form = p.form
	if p.marked {
		c.marker, c.isEmpty = t, p.isEmpty
	}
	if p.order {
		c.order, c.seq = t, nil
	}
	for _, k := range p.children {
		i, ok := findChild(c.children, k.name)
		if !ok {
			c.children = slices.Insert(c.children, i, child[*writers]{k.name, &writers{}})
		}
		c.children[i].at.add(k.at, t)
	}
}

// each calls f for every tag in the tree.
func (c *writers) each(f func(*tag)) {
	for _, t := range []*tag{&c.whole, &c.marker, &c.order} {
		if !t.isZero() {
			f(t)
		}
	}
	for _, k := range c.children {
		k.at.each(f)
	}
}

// tags returns the distinct tags of the tree, sorted.
func (c *writers) tags() []tag {
	var all []tag
	last := tag{}
	c.each(func(t *tag) {
		if *t != last {
			all = append(all, *t)
			last = *t
		}
	})
	slices.SortFunc(all, tag.compare)
	return slices.Compact(all)
}

// bound enforces maxWrites and maxTags. The write t, which is already in the tree, takes over the
// fields of older writes.
func (c *writers) bound(t tag) {
	size := 0
	c.each(func(*tag) { size++ })
	if size > maxTags {
		*c = writers{whole: t}
		return
	}
	all := slices.DeleteFunc(c.tags(), tag.constant)
	if len(all) <= maxWrites {
		return
	}
	limit := all[len(all)-maxWrites]
	for _, k := range c.children {
		k.at.each(func(held *tag) {
			if held.compare(limit) < 0 && !held.constant() {
				*held = t
			}
		})
	}
	for _, held := range []*tag{&c.marker, &c.order} {
		if !held.isZero() && held.compare(limit) < 0 {
			*held = t
		}
	}
}

const (
	writerWhole = 1 << iota
	writerMarker
	writerEmpty
	writerOrder
	writerSeq
	writerChildren
)

// appendWriters appends the encoding of c: the table of its tags, then the tree.
func appendWriters(b []byte, c *writers) []byte {
	tags := c.tags()
	b = binary.AppendUvarint(b, uint64(len(tags)))
	index := make(map[tag]uint64, len(tags))
	for i, t := range tags {
		index[t] = uint64(i)
		b = appendTag(b, t)
	}
	return c.append(b, index, &names{})
}

func (c *writers) append(b []byte, index map[tag]uint64, t *names) []byte {
	var flags byte
	set := func(on bool, flag byte) {
		if on {
			flags |= flag
		}
	}
	set(!c.whole.isZero(), writerWhole)
	set(!c.marker.isZero(), writerMarker)
	set(c.isEmpty, writerEmpty)
	set(!c.order.isZero(), writerOrder)
	set(c.seq != nil, writerSeq)
	set(len(c.children) > 0, writerChildren)
	b = append(b, flags)
	for _, held := range []tag{c.whole, c.marker, c.order} {
		if !held.isZero() {
			b = binary.AppendUvarint(b, index[held])
		}
	}
	if flags&^writerWhole == 0 {
		return b
	}
	b = t.append(b, c.form)
	if c.seq != nil {
		b = binary.AppendUvarint(b, uint64(len(c.seq)))
		for _, name := range c.seq {
			b = t.append(b, name)
		}
	}
	if len(c.children) > 0 {
		b = binary.AppendUvarint(b, uint64(len(c.children)))
		for _, k := range c.children {
			b = t.append(b, k.name)
			b = k.at.append(b, index, t)
		}
	}
	return b
}

// writers decodes the output of appendWriters. Every write in it must be covered by seen.
func (r *reader) writers(seen Vector) *writers {
	n := r.count(17)
	table := make([]tag, 0, n)
	for range n {
		t := r.anyTag()
		switch {
		case r.err != nil:
			return nil
		case !t.constant() && !seen.Covers(t.dot):
			r.fail("write is not in the version vector")
			return nil
		case len(table) > 0 && table[len(table)-1].compare(t) >= 0:
			r.fail("writes out of order")
			return nil
		}
		table = append(table, t)
	}
	c := r.writersNode(table, &names{}, 0)
	if r.err == nil && c.whole.isZero() {
		r.fail("value has no writer")
	}
	return c
}

func (r *reader) writersNode(table []tag, t *names, depth int) *writers {
	flags := r.byte()
	c := &writers{isEmpty: flags&writerEmpty != 0}
	has := func(flag byte) bool { return flags&flag != 0 }
	if flags >= writerChildren<<1 || has(writerEmpty) && !has(writerMarker) || has(writerSeq) && !has(writerOrder) || depth > maxDepth {
		r.fail("invalid writer flags")
	}
	r.tagAt(has(writerWhole), &c.whole, table)
	r.tagAt(has(writerMarker), &c.marker, table)
	r.tagAt(has(writerOrder), &c.order, table)
	if r.err != nil || flags&^writerWhole == 0 {
		return c
	}
	c.form = t.read(r)
	if r.err == nil && !validForm(c.form) {
		r.fail("unknown form")
	}
	if has(writerSeq) {
		n := r.count(1)
		c.seq = make([]string, 0, n)
		for range n {
			c.seq = append(c.seq, t.read(r))
		}
	}
	if !has(writerChildren) {
		return c
	}
	n := r.count(2)
	for range n {
		name := t.read(r)
		at := r.writersNode(table, t, depth+1)
		if r.err != nil {
			return c
		}
		if len(c.children) > 0 && name <= c.children[len(c.children)-1].name {
			r.fail("names out of order")
			return c
		}
		c.children = append(c.children, child[*writers]{name, at})
	}
	return c
}

func (r *reader) tagAt(there bool, t *tag, table []tag) {
	if !there {
		return
	}
	i := r.uvarint()
	if r.err == nil && i >= uint64(len(table)) {
		r.fail("unknown write")
	}
	if r.err == nil {
		*t = table[i]
	}
}
