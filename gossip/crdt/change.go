package crdt

// Change describes what a local write did to an object. The zero Change means that the write
// replaces the whole value and has not been analysed yet.
type Change struct {
	UID        string // metadata.uid of the new value
	APIVersion string // apiVersion of the new value
	Generation int64  // metadata.generation of the new value
	Step       int64  // new generation minus old generation
	Paths      []byte // encoded set of changed fields; empty if the whole value changed
}

func (ch *Change) isZero() bool {
	return ch.UID == "" && ch.APIVersion == "" && ch.Generation == 0 && ch.Step == 0 && len(ch.Paths) == 0
}

// Schema describes how to merge the lists and maps of a kind. It must be safe for concurrent use.
// Only the node that writes a change consults it; the result is replicated with the change.
type Schema interface {
	// Type returns the root type for apiVersion and kind, or nil if the kind is unknown.
	Type(apiVersion, kind string) *Type
}

// DescribeChange compares a new value with the current one and returns the difference. It decodes
// both values, so call it in the writer's goroutine. current is empty if the key does not exist.
// schema may be nil.
//
// The result is valid only for this current value. If the value is different at commit time, call
// DescribeChange again.
func DescribeChange(current, value []byte, schema Schema) Change {
	now := parseObject(value)
	if now == nil {
		return Change{}
	}
	ch := Change{
		UID:        now.at("metadata", "uid").text(),
		APIVersion: now.get("apiVersion").text(),
		Generation: now.at("metadata", "generation").integer(),
	}
	if len(ch.UID) > maxNameBytes || len(ch.APIVersion) > maxNameBytes {
		return Change{} // no Kubernetes object has such long names
	}
	ch.Step = ch.Generation
	old := parseObject(current)
	if old == nil || old.at("metadata", "uid").text() != ch.UID {
		return ch
	}
	ch.Step -= old.at("metadata", "generation").integer()
	kind := now.get("kind").text()
	if old.get("apiVersion").text() != ch.APIVersion || old.get("kind").text() != kind {
		return ch
	}
	t := rootOf(schema, ch.APIVersion, kind)
	if t.atomic || !hasMergeableMetadata(old) || !hasMergeableMetadata(now) {
		return ch
	}
	p := diffObjects(old, now, t)
	if p == nil {
		p = &paths{}
	}
	p.forget("metadata", "generation")
	applyMergeRules(p, old, now, ch.APIVersion, kind)
	ch.Paths = p.encode()
	return ch
}

// forget removes the field parent.name from the set.
func (p *paths) forget(parent, name string) {
	i, ok := findChild(p.children, parent)
	if !ok {
		return
	}
	at := p.children[i].at
	if j, ok := findChild(at.children, name); ok {
		at.children = append(at.children[:j], at.children[j+1:]...)
		p.prune()
	}
}
