package crdt

import (
	"slices"
	"strings"
)

// A server-side applier has one entry in managedFields, whichever API version it used last. If it
// had two, the API server would see only one of them. But the two sides of a partition may apply in
// different versions.
//
// In stored and replicated records, the name of an entry includes its version, as it did at the
// write. A join combines the entries and the writers of one applier under a name without the
// version, and adds the version again at the end. The version and the time of the entry both come
// from the last apply.

// anyVersion removes the version from the name of an applier's entry in managedFields. It returns
// other names unchanged.
func anyVersion(name string) string {
	if !strings.Contains(name, `,"Apply",`) {
		return name
	}
	return withVersion(name, nil)
}

// withVersion replaces the version in the name of an applier's entry. A nil version removes it.
func withVersion(name string, version *node) string {
	values := parse([]byte(name))
	if values == nil || values.kind != list || len(values.items) != len(managerKeys) || values.items[1].text() != "Apply" {
		return name
	}
	if version == nil || version.kind != scalar {
		version = &node{kind: scalar, raw: []byte("null")}
	}
	values.items[len(managerKeys)-1] = version
	return string(values.append(nil))
}

// managedFields returns the managedFields list of an object and the form of that list.
func managedFields(n *node) (entries *node, form string) {
	return n.at("metadata", "managedFields"), objectMeta().fields["managedFields"].form
}

// mergeApplierEntries combines the entries that one applier has in several versions. Values joined
// by older releases may contain such entries.
func mergeApplierEntries(n *node) {
	entries, form := managedFields(n)
	names, ok := itemNames(entries, form)
	if !ok || entries == nil {
		return
	}
	byName := make(map[string]*node, len(names))
	out := &node{kind: list}
	for i, name := range names {
		name, entry := anyVersion(name), entries.items[i]
		held := byName[name]
		if held == nil {
			byName[name] = entry
			out.items = append(out.items, entry)
			continue
		}
		fields := ownedByEither(held.get("fieldsV1"), entry.get("fieldsV1"))
		if held.get("time").text() < entry.get("time").text() {
			held.set("time", entry.get("time"))
			held.set("apiVersion", entry.get("apiVersion"))
		}
		held.set("fieldsV1", fields)
	}
	if len(out.items) < len(entries.items) {
		n.get("metadata").set("managedFields", out)
	}
}

// ownedByEither returns the union of two field sets.
func ownedByEither(a, b *node) *node {
	if a == nil || b == nil || a.kind != object || b.kind != object {
		return pick(a, b)
	}
	out := &node{kind: object, members: slices.Clone(a.members)}
	for _, m := range b.members {
		if held := out.get(m.name); held != nil {
			out.set(m.name, ownedByEither(held, m.node))
		} else {
			out.set(m.name, m.node)
		}
	}
	return out
}

// entryWriters returns the writers of the managedFields entries, or nil if there are none.
func (c *writers) entryWriters() *writers {
	_, form := managedFields(nil)
	if entries := c.child("metadata").child("managedFields"); entries != nil && entries.form == form {
		return entries
	}
	return nil
}

// mergeAppliers combines the writers of all entries that belong to one applier.
func (c *writers) mergeAppliers() {
	if entries := c.entryWriters(); entries != nil {
		entries.renameChildren(anyVersion)
	}
}

// nameAppliers adds the version to the name of each applier in the tree. It takes the version from
// the applier's entry in the value n, or from the object if the entry is gone.
func (c *writers) nameAppliers(n *node) {
	entryTree := c.entryWriters()
	if entryTree == nil {
		return
	}
	versions := map[string]*node{}
	entries, form := managedFields(n)
	if names, ok := itemNames(entries, form); ok {
		for i, name := range names {
			versions[anyVersion(name)] = entries.items[i].get("apiVersion")
		}
	}
	entryTree.renameChildren(func(name string) string {
		if anyVersion(name) != name {
			return name
		}
		version, ok := versions[name]
		if !ok {
			version = n.get("apiVersion")
		}
		return withVersion(name, version)
	})
}

// renameChildren renames the children and combines those that get the same name.
func (c *writers) renameChildren(rename func(string) string) {
	children := make([]child[*writers], 0, len(c.children))
	for _, k := range c.children {
		name := rename(k.name)
		if i, ok := findChild(children, name); ok {
			children[i].at.absorb(k.at)
		} else {
			children = slices.Insert(children, i, child[*writers]{name, k.at})
		}
	}
	c.children = children
}

// absorb adds the writers that d has for the same field. The newer write wins.
func (c *writers) absorb(d *writers) {
	if c.form != "" && d.form != "" && c.form != d.form { // these are not field sets
		if d.form > c.form {
			*c = *d
		}
		return
	}
	if d.whole.compare(c.whole) > 0 {
		c.whole = d.whole
	}
	switch order := d.marker.compare(c.marker); {
	case order > 0:
		c.marker, c.isEmpty = d.marker, d.isEmpty
	case order == 0:
		c.isEmpty = c.isEmpty || d.isEmpty // it moved from one entry to the other
	}
	if c.form == "" {
		c.form = d.form
	}
	for _, k := range d.children {
		if i, ok := findChild(c.children, k.name); ok {
			c.children[i].at.absorb(k.at)
		} else {
			c.children = slices.Insert(c.children, i, k)
		}
	}
	if !c.whole.isZero() {
		c.forget(c.whole)
	}
}

// appliedIn returns the version of a joined entry, taken from the side whose time field wins.
func appliedIn(ac *writers, av *node, bc *writers, bv *node) *node {
	order := ac.child("time").lastWrite().compare(bc.child("time").lastWrite())
	switch {
	case bv == nil || av != nil && order > 0:
		return av.get("apiVersion")
	case av == nil || order < 0:
		return bv.get("apiVersion")
	}
	return pick(av.get("apiVersion"), bv.get("apiVersion"))
}
