package crdt

import (
	"strings"
	"sync"
)

// Type describes how one field of an object is merged. A nil Type means unknown: objects then merge
// member by member, and lists as one value.
//
// Types are immutable and may be recursive.
type Type struct {
	atomic   bool             // merges as one value
	required bool             // an object with required members
	nonEmpty bool             // a list that must not be empty
	form     string           // how the items of a list are named; empty if the list merges as one value
	fields   map[string]*Type // types of the members, by name
	elem     *Type            // type of all other members, and of list items
}

func (t *Type) field(name string) *Type {
	if t == nil {
		return nil
	}
	if f, ok := t.fields[name]; ok {
		return f
	}
	return t.elem
}

func (t *Type) item() *Type {
	if t == nil {
		return nil
	}
	return t.elem
}

// formOf returns the form of a value of type t, empty when it merges as one
// value.
func (t *Type) formOf(n *node) string {
	switch {
	case n.kind == scalar || t != nil && t.atomic:
		return ""
	case n.kind == object:
		return formFields
	case t == nil:
		return ""
	}
	return t.form
}

// Schemas combines several schemas. The first one that knows a kind is used.
type Schemas []Schema

// Type implements [Schema].
func (s Schemas) Type(apiVersion, kind string) *Type {
	for _, one := range s {
		if t := one.Type(apiVersion, kind); t != nil {
			return t
		}
	}
	return nil
}

// rootOf returns the type of a kind, or unknownKind if the schema does not know it.
func rootOf(schema Schema, apiVersion, kind string) *Type {
	if schema != nil {
		if t := schema.Type(apiVersion, kind); t != nil {
			return t
		}
	}
	return unknownKind()
}

// unknownKind is the type of objects of which only the metadata is known.
var unknownKind = sync.OnceValue(func() *Type {
	return &Type{fields: map[string]*Type{"metadata": objectMeta()}}
})

// objectMeta is the type of metadata.
var objectMeta = sync.OnceValue(func() *Type {
	one := &Type{atomic: true}
	return &Type{fields: map[string]*Type{
		"finalizers":      {form: formSet, elem: one},
		"ownerReferences": {form: formKeyed + "uid", elem: one},
		"managedFields":   {form: formUnordered + strings.Join(managerKeys, ","), elem: &Type{}},
	}}
})

// managerKeys are the key fields of a managedFields entry.
var managerKeys = []string{"manager", "operation", "subresource", "apiVersion"}
