package crdt

import "slices"

// A write to a field also decides which managers own the field, because the same write updated
// managedFields. So the last writer of a field is implicitly the last writer of that field in every
// manager's field set. expandOwners makes these writers explicit before a join, and collapseOwners
// removes them afterwards.

// fieldPath is a path in the notation of managedFields field sets.
type fieldPath []string

// fieldName translates one path element to that notation.
func fieldName(form, name string) (string, bool) {
	switch {
	case form == formFields:
		return "f:" + name, true
	case form == formSet:
		return "v:" + name, true
	case !isKeyed(form):
		return "", false
	}
	values := parse([]byte(name))
	keys := keyedBy(form)
	if values == nil || values.kind != list || len(values.items) != len(keys) {
		return "", false
	}
	item := &node{kind: object}
	for i, key := range keys {
		if v := values.items[i]; v.kind == scalar && string(v.raw) != "null" {
			item.set(key, v)
		}
	}
	return "k:" + string(item.append(nil)), true
}

// eachField calls f, parents first, for every field below c that has a writer.
func (c *writers) eachField(at fieldPath, f func(fieldPath, tag)) {
	for _, k := range c.children {
		name, ok := fieldName(c.form, k.name)
		if !ok || len(at) == 1 && at[0] == "f:metadata" && k.name == "managedFields" {
			continue
		}
		here := append(slices.Clone(at), name)
		if !k.at.whole.isZero() {
			f(here, k.at.whole)
		}
		k.at.eachField(here, f)
	}
}

// managers returns the names of the managedFields entries in the given values and trees. It keeps
// entries for the object's stored version, and entries of appliers in any version, because most
// fields have the same name in all versions.
func managers(version string, values []*node, held ...*writers) []string {
	var all []string
	form := objectMeta().fields["managedFields"].form
	for _, v := range values {
		if names, ok := itemNames(v.at("metadata", "managedFields"), form); ok {
			all = append(all, names...)
		}
	}
	for _, c := range held {
		if entries := c.child("metadata").child("managedFields"); entries != nil && entries.form == form {
			for _, k := range entries.children {
				all = append(all, k.name)
			}
		}
	}
	for i := range all {
		all[i] = anyVersion(all[i])
	}
	slices.Sort(all)
	return slices.DeleteFunc(slices.Compact(all), func(name string) bool {
		values := parse([]byte(name))
		if values == nil || len(values.items) != len(managerKeys) {
			return true
		}
		in := values.items[len(managerKeys)-1]
		return in.text() != version && string(in.raw) != "null"
	})
}

// hasMergeableMetadata reports whether n has a metadata object whose managedFields entries have
// distinct keys and well-formed field sets. Otherwise the object merges as one value.
func hasMergeableMetadata(n *node) bool {
	meta := n.get("metadata")
	entries := meta.get("managedFields")
	if meta == nil || meta.kind != object || entries == nil {
		return meta != nil && meta.kind == object
	}
	if _, ok := itemNames(entries, objectMeta().fields["managedFields"].form); !ok {
		return false
	}
	for _, e := range entries.items {
		if f := e.get("fieldsV1"); f != nil && !allObjects(f) {
			return false
		}
	}
	return true
}

func allObjects(n *node) bool {
	return n.kind == object && !slices.ContainsFunc(n.members, func(m member) bool { return !allObjects(m.node) })
}

// normalizeOwners brings the writers of the value n into the form that a join produces.
func (c *writers) normalizeOwners(n *node) {
	entries := managers(n.get("apiVersion").text(), []*node{n}, c)
	c.mergeAppliers()
	c.expandOwners(entries)
	c.collapseOwners(entries)
	c.nameAppliers(n)
}

// expandOwners copies the writer of each field into the field set of each manager.
func (c *writers) expandOwners(managers []string) {
	form := objectMeta().fields["managedFields"].form
	for _, manager := range managers {
		c.eachField(nil, func(at fieldPath, t tag) {
			to := c.reach(t, step{formFields, "metadata"}, step{formFields, "managedFields"}, step{form, manager}, step{formFields, "fieldsV1"})
			for _, name := range at {
				to = to.reach(t, step{formFields, name})
			}
			if to != nil && to.whole.compare(t) < 0 {
				to.whole = t
				to.forget(t)
			}
		})
	}
}

// reach returns the descendant at steps and creates it if necessary. It returns nil if a field on
// the path was replaced after t or has a different form.
func (c *writers) reach(t tag, steps ...step) *writers {
	for _, s := range steps {
		if c == nil || c.form != "" && c.form != s.form {
			return nil
		}
		c.form = s.form
		i, ok := findChild(c.children, s.name)
		if !ok {
			c.children = slices.Insert(c.children, i, child[*writers]{s.name, &writers{}})
		}
		if c = c.children[i].at; c.whole.compare(t) > 0 {
			return nil
		}
	}
	return c
}

// forget drops all writes below c that are not newer than t.
func (c *writers) forget(t tag) {
	if c.marker.compare(t) <= 0 {
		c.marker, c.isEmpty = tag{}, false
	}
	if c.order.compare(t) <= 0 {
		c.order, c.seq = tag{}, nil
	}
	c.children = slices.DeleteFunc(c.children, func(k child[*writers]) bool {
		if !k.at.whole.isZero() && k.at.whole.compare(t) <= 0 {
			k.at.whole = tag{}
		}
		k.at.forget(t)
		return k.at.isZero()
	})
	c.clearUnusedForm()
}

func (c *writers) isZero() bool {
	return c.whole.isZero() && c.marker.isZero() && c.order.isZero() && len(c.children) == 0
}

func (c *writers) clearUnusedForm() {
	if c.marker.isZero() && c.order.isZero() && len(c.children) == 0 {
		c.form = ""
	}
}

// collapseOwners undoes expandOwners in the result of a join.
func (c *writers) collapseOwners(managers []string) {
	entries := c.child("metadata").child("managedFields")
	if entries == nil {
		return
	}
	for _, manager := range managers {
		fields := entries.child(manager).child("fieldsV1")
		if fields == nil {
			continue
		}
		c.eachField(nil, func(at fieldPath, t tag) {
			to := fields
			for _, name := range at {
				to = to.child(name)
			}
			if to != nil && to.whole.compare(t) <= 0 {
				to.whole = tag{}
				to.forget(t)
			}
		})
	}
	c.child("metadata").child("managedFields").prune()
	for _, name := range []string{"managedFields", "metadata"} {
		parent := c
		if name == "managedFields" {
			parent = c.child("metadata")
		}
		if i, ok := findChild(parent.children, name); ok && parent.children[i].at.isZero() {
			parent.children = slices.Delete(parent.children, i, i+1)
			parent.clearUnusedForm()
		}
	}
}

// prune removes the descendants that have no writer.
func (c *writers) prune() {
	c.children = slices.DeleteFunc(c.children, func(k child[*writers]) bool {
		k.at.prune()
		return k.at.isZero()
	})
	c.clearUnusedForm()
}

// isBookkeeping reports whether the API server maintains the field as a side effect of other
// writes.
func isBookkeeping(at []step) bool {
	return len(at) >= 2 && at[0].name == "metadata" && (at[1].name == "managedFields" || at[1].name == "creationTimestamp")
}
