package crdt

import (
	"encoding/binary"
	"slices"
	"strings"
)

// The form of a field defines how its children are named:
//
//	"f"            an object: by member name
//	"v"            a list that is a set: by the item itself, as JSON
//	"k:name,port"  a list with these key fields: by a JSON list of the key
//	               values, with null for a missing one
//	"m:manager"    the same, but the order of the items does not matter
const (
	formFields    = "f"
	formSet       = "v"
	formKeyed     = "k:"
	formUnordered = "m:"
)

func keyedBy(form string) []string { return strings.Split(form[2:], ",") }

func isKeyed(form string) bool {
	return len(form) > 2 && (form[:2] == formKeyed || form[:2] == formUnordered)
}

func validForm(form string) bool { return form == formFields || form == formSet || isKeyed(form) }

// paths is the set of fields that one write changed, as a tree.
type paths struct {
	whole    bool // the whole field changed; the other fields of paths are unused
	marked   bool // the write set isEmpty
	isEmpty  bool // without children, the field is an empty container (true) or absent (false)
	order    bool // the order of the items changed
	form     string
	children []child[*paths] // sorted by name
}

type child[T any] struct {
	name string
	at   T
}

func findChild[T any](children []child[T], name string) (int, bool) {
	return slices.BinarySearchFunc(children, name, func(k child[T], name string) int { return strings.Compare(k.name, name) })
}

// child returns the named child and creates it if necessary.
func (p *paths) child(form, name string) *paths {
	p.form = form
	i, ok := findChild(p.children, name)
	if !ok {
		p.children = slices.Insert(p.children, i, child[*paths]{name, &paths{}})
	}
	return p.children[i].at
}

// setWhole marks the whole field as changed.
func (p *paths) setWhole() { *p = paths{whole: true} }

func (p *paths) mark(form string, isEmpty bool) {
	p.form, p.marked, p.isEmpty = form, true, isEmpty
}

func (p *paths) empty() bool { return !p.whole && !p.marked && !p.order && len(p.children) == 0 }

// prune removes the descendants that did not change.
func (p *paths) prune() {
	p.children = slices.DeleteFunc(p.children, func(k child[*paths]) bool {
		k.at.prune()
		return k.at.empty()
	})
	if !p.marked && !p.order && len(p.children) == 0 {
		p.form = ""
	}
}

// touches reports whether the write changed the field at members or one of its descendants, or
// replaced one of its parents.
func (p *paths) touches(members []string) bool {
	for _, name := range members {
		if p.whole {
			return true
		}
		if p.form != formFields {
			return !p.empty()
		}
		i, ok := findChild(p.children, name)
		if !ok {
			return false
		}
		p = p.children[i].at
	}
	return !p.empty()
}

// setWholeAt marks the whole field at members as changed.
func (p *paths) setWholeAt(members []string) {
	for _, name := range members {
		if p.whole {
			return
		}
		if p.form != "" && p.form != formFields {
			break
		}
		p = p.child(formFields, name)
	}
	p.setWhole()
}

const (
	pathWhole = 1 << iota
	pathMarked
	pathEmpty
	pathOrder
	pathChildren
)

// names is the string table of an encoding. Each string is written only once.
type names struct {
	index map[string]uint64
	list  []string
}

func (t *names) append(b []byte, s string) []byte {
	if i, ok := t.index[s]; ok {
		return binary.AppendUvarint(b, i)
	}
	if t.index == nil {
		t.index = map[string]uint64{}
	}
	t.index[s] = uint64(len(t.index) + 1)
	b = append(b, 0)
	return appendBlob(b, s)
}

func (t *names) read(r *reader) string {
	i := r.uvarint()
	if r.err != nil {
		return ""
	}
	if i == 0 {
		s := string(r.bytes())
		t.list = append(t.list, s)
		return s
	}
	if i > uint64(len(t.list)) {
		r.fail("unknown name")
		return ""
	}
	return t.list[i-1]
}

// encode returns the encoding of the set, which is never empty.
func (p *paths) encode() []byte { return p.append(nil, &names{}) }

func (p *paths) append(b []byte, t *names) []byte {
	if p.whole {
		return append(b, pathWhole)
	}
	var flags byte
	if p.marked {
		flags |= pathMarked
		if p.isEmpty {
			flags |= pathEmpty
		}
	}
	if p.order {
		flags |= pathOrder
	}
	if len(p.children) > 0 {
		flags |= pathChildren
	}
	b = append(b, flags)
	if flags != 0 {
		b = t.append(b, p.form)
	}
	if len(p.children) > 0 {
		b = binary.AppendUvarint(b, uint64(len(p.children)))
		for _, k := range p.children {
			b = t.append(b, k.name)
			b = k.at.append(b, t)
		}
	}
	return b
}

// decodePaths decodes the output of [paths.encode].
func decodePaths(b []byte) (*paths, error) {
	r := reader{b: b}
	p := r.paths(&names{}, 0)
	if r.err == nil && len(r.b) > 0 {
		r.fail("bytes after the end")
	}
	return p, r.err
}

func (r *reader) paths(t *names, depth int) *paths {
	flags := r.byte()
	p := &paths{
		whole:  flags&pathWhole != 0,
		marked: flags&pathMarked != 0, isEmpty: flags&pathEmpty != 0,
		order: flags&pathOrder != 0,
	}
	switch {
	case r.err != nil || flags == 0 || flags == pathWhole:
		return p
	case p.whole || p.isEmpty && !p.marked || flags >= pathChildren<<1 || depth > maxDepth:
		r.fail("bad path")
		return p
	}
	p.form = t.read(r)
	if r.err == nil && !validForm(p.form) {
		r.fail("unknown form")
	}
	if flags&pathChildren == 0 {
		return p
	}
	n := r.count(2)
	for range n {
		name := t.read(r)
		at := r.paths(t, depth+1)
		if r.err != nil {
			return p
		}
		if len(p.children) > 0 && name <= p.children[len(p.children)-1].name {
			r.fail("names out of order")
			return p
		}
		p.children = append(p.children, child[*paths]{name, at})
	}
	return p
}
