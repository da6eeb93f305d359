package crdt

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// Values of [Conflict.Rule]: the rule that decided a conflict.
const (
	RuleNewest  = "newest"  // both sides changed the field; the newer write wins
	RuleWhole   = "whole"   // the other side replaced or removed a parent of the field
	RuleOldest  = "oldest"  // both sides created the object; the older one wins
	RuleDeleted = "deleted" // the other side deleted the object
	// RuleUnanswered means that a leader failed during the write, and no client was told that the
	// write succeeded.
	RuleUnanswered = "unanswered"
)

// maxLostFields limits how many conflicts are reported below one replaced field. Above the limit,
// one conflict covers the whole field.
const maxLostFields = 16

// Conflict describes a value that was discarded in a join of concurrent changes. Every replica that
// finds the conflict produces the same JSON for it.
type Conflict struct {
	Key    string          `json:"key"`
	UID    string          `json:"uid,omitempty"`  // of the losing object
	Path   string          `json:"path,omitempty"` // empty for the whole object
	Rule   string          `json:"rule"`
	Lost   json.RawMessage `json:"lost,omitempty"` // absent if a removal lost
	Kept   json.RawMessage `json:"kept,omitempty"` // absent if a removal won
	LostBy Dot             `json:"lostBy,omitzero"`
	KeptBy Dot             `json:"keptBy,omitzero"`
	LostAt Timestamp       `json:"lostAt,omitempty"`
	KeptAt Timestamp       `json:"keptAt,omitempty"`
}

// Observed reports whether the losing value is one that controllers will compute again: a status,
// the pods of a Service, or the addresses of the API servers. Other endpoints that refer to no pod
// were written by users, so they do not count.
func (c *Conflict) Observed() bool {
	if at, ok := strings.CutPrefix(c.Path, ".status"); ok {
		return at == "" || at[0] == '.' || at[0] == '['
	}
	switch {
	case c.Path == `.metadata.annotations["endpoints.kubernetes.io/last-change-trigger-time"]`:
		return true
	case apiServers.MatchString(c.Key):
		return c.Path != ""
	case strings.HasPrefix(c.Key, "/registry/endpointslices/"), strings.HasPrefix(c.Key, "/registry/services/endpoints/"):
		return c.Path != "" && (bytes.Contains(c.Lost, targetRef) || bytes.Contains(c.Kept, targetRef))
	}
	return false
}

// apiServers matches the keys of the endpoints of default/kubernetes, which the leader maintains.
var apiServers = regexp.MustCompile(`^/registry/(services/endpoints/default/kubernetes|endpointslices/default/kubernetes-ipv[46]-[0-9]{5})$`)

// targetRef is the field that links an endpoint to its pod.
var targetRef = []byte(`"targetRef":`)

// MarshalText writes d as origin.seq.
func (d Dot) MarshalText() ([]byte, error) { return []byte(d.String()), nil }

// UnmarshalText parses the output of MarshalText.
func (d *Dot) UnmarshalText(text []byte) error {
	origin, seq, ok := strings.Cut(string(text), ".")
	o, err := strconv.ParseUint(origin, 16, 64)
	n, seqErr := strconv.ParseUint(seq, 10, 64)
	if !ok || err != nil || seqErr != nil {
		return fmt.Errorf("parse dot %.60q: want origin.sequence", text)
	}
	*d = Dot{Origin: Origin(o), Seq: n}
	return d.valid()
}

// sorted returns the conflicts in a deterministic order.
func (j *joiner) sorted() []Conflict {
	slices.SortStableFunc(j.conflicts, func(a, b Conflict) int {
		if c := strings.Compare(a.UID, b.UID); c != 0 {
			return c
		}
		if c := strings.Compare(a.Path, b.Path); c != 0 {
			return c
		}
		return strings.Compare(string(a.Lost), string(b.Lost))
	})
	return j.conflicts
}

// noteLost records conflicts for the losing side's changes at the current field. lc and lv belong
// to the loser, wc and wv to the winner. seen is the winner's version vector; writes that it covers
// are not conflicts.
func (j *joiner) noteLost(lc *writers, lv *node, seen Vector, wc *writers, wv *node) {
	if lv.equal(wv) || isBookkeeping(j.at) {
		return
	}
	by := cmp.Or(wc.lastWrite(), newest(wc, nil))
	if unseen := lc.lastWrite(); !unseen.isZero() && (unseen.constant() || !unseen.knownTo(seen)) {
		j.note(j.at, RuleNewest, lv, wv, unseen, by)
		return
	}
	var places []Conflict
	before := len(j.conflicts)
	j.noteLostBelow(lc, lv, seen, wv, by)
	places = j.conflicts[before:]
	if len(places) > maxLostFields {
		j.conflicts = j.conflicts[:before]
		j.note(j.at, RuleWhole, lv, wv, newest(lc, seen), by)
	}
}

// knownTo reports whether seen covers the write. A constant tag is covered by every non-nil seen.
func (t tag) knownTo(seen Vector) bool { return seen != nil && (t.constant() || seen.Covers(t.dot)) }

// newest returns the newest tag in the tree that is not in seen.
func newest(c *writers, seen Vector) tag {
	var t tag
	if c != nil {
		c.each(func(held *tag) {
			if held.compare(t) > 0 && !held.knownTo(seen) {
				t = *held
			}
		})
	}
	return t
}

// noteLostBelow records conflicts for the loser's unseen writes below the current field.
func (j *joiner) noteLostBelow(lc *writers, lv *node, seen Vector, wv *node, by tag) {
	if lc == nil || lv.equal(wv) || isBookkeeping(j.at) {
		return
	}
	if !lc.whole.isZero() && !lc.whole.knownTo(seen) {
		j.note(j.at, RuleWhole, lv, wv, lc.whole, by)
		return
	}
	for _, k := range lc.children {
		j.at = append(j.at, step{lc.form, k.name})
		j.noteLostBelow(k.at, childValue(lv, lc.form, k.name), seen, childValue(wv, lc.form, k.name), by)
		j.at = j.at[:len(j.at)-1]
	}
}

// childValue returns the named child of n, or nil.
func childValue(n *node, form, name string) *node {
	if form == formFields {
		return n.get(name)
	}
	names, ok := itemNames(n, form)
	if i := slices.Index(names, name); ok && i >= 0 {
		return n.items[i]
	}
	return nil
}

func (j *joiner) note(at []step, rule string, lost, kept *node, lostBy, keptBy tag) {
	c := Conflict{Key: j.key, UID: j.uid, Path: pathString(at), Rule: rule}
	if !lostBy.constant() {
		c.LostBy, c.LostAt = lostBy.dot, lostBy.timestamp
	}
	if !keptBy.constant() {
		c.KeptBy, c.KeptAt = keptBy.dot, keptBy.timestamp
	}
	if lost != nil {
		c.Lost = lost.append(nil)
	}
	if kept != nil {
		c.Kept = kept.append(nil)
	}
	j.conflicts = append(j.conflicts, c)
}

// noteOpaque records the loss of a value that is not a JSON object.
func (j *joiner) noteOpaque(lose, win *incarnation) {
	by, kept := newest(lose.writers, nil), newest(win.writers, nil)
	j.conflicts = append(j.conflicts, Conflict{
		Key: j.key, UID: j.uid, Rule: RuleNewest, Lost: rawJSON(lose.value), Kept: rawJSON(win.value),
		LostBy: by.dot, KeptBy: kept.dot, LostAt: by.timestamp, KeptAt: kept.timestamp,
	})
}

// Overruled returns a conflict with [RuleUnanswered] for two records of one key. The current record
// wins unchanged.
func Overruled(current, incoming *Record) Conflict {
	c := Conflict{
		Key: string(current.Key), UID: incoming.UID, Rule: RuleUnanswered,
		LostBy: incoming.Dot, KeptBy: current.Dot, LostAt: incoming.Timestamp, KeptAt: current.Timestamp,
	}
	if !incoming.Deleted {
		c.Lost = rawJSON(incoming.Value)
	}
	if !current.Deleted {
		c.Kept = rawJSON(current.Value)
	}
	return c
}

// noteHidden records that l, the younger of two objects with the same name, lost to kept.
func (j *joiner) noteHidden(l, kept *incarnation) {
	by, older := newest(l.writers, nil), newest(kept.writers, nil)
	j.conflicts = append(j.conflicts, Conflict{
		Key: j.key, UID: l.uid, Rule: RuleOldest, Lost: rawJSON(l.value), Kept: rawJSON(kept.value),
		LostBy: by.dot, KeptBy: older.dot, LostAt: by.timestamp, KeptAt: older.timestamp,
	})
}

// noteDeleted records a conflict for an incarnation that the other side deleted. seen is that
// side's version vector. There is no conflict if the unseen writes only touched fields that a
// deletion changes anyway.
func (j *joiner) noteDeleted(l *incarnation, seen Vector) {
	by := newest(l.writers, seen)
	if by.isZero() || l.changedOnly(withDeletion, seen) {
		return
	}
	c := Conflict{Key: j.key, UID: l.uid, Rule: RuleDeleted, Lost: rawJSON(l.value), LostBy: by.dot, LostAt: by.timestamp}
	if l.changedOnly(withStatus, seen) {
		c.Path = ".status"
		c.Lost = nil
		if s := parseObject(l.value).get("status"); s != nil {
			c.Lost = s.append(nil)
		}
	}
	j.conflicts = append(j.conflicts, c)
}

// Fields that change together with a deletion, and together with a status update. See [groupsOf].
var (
	withDeletion = []string{"metadata.deletionTimestamp", "metadata.deletionGracePeriodSeconds", "metadata.finalizers",
		"metadata.managedFields", "spec.finalizers"}
	withStatus = append([]string{"status", "spec.nodeName", "spec.volumeName", "spec.claimRef"}, withDeletion...)
)

// changedOnly reports whether all writes to l that seen does not cover are within the given fields.
func (l *incarnation) changedOnly(places []string, seen Vector) bool {
	if !l.writers.whole.knownTo(seen) || l.writers.form != formFields {
		return newest(l.writers, seen).isZero()
	}
	for _, k := range l.writers.children {
		if newest(k.at, seen).isZero() || slices.Contains(places, k.name) {
			continue
		}
		if !k.at.whole.isZero() && !k.at.whole.knownTo(seen) {
			return false
		}
		for _, m := range k.at.children {
			if !newest(m.at, seen).isZero() && !slices.Contains(places, k.name+"."+m.name) {
				return false
			}
		}
	}
	return true
}

// noteFinalized records conflicts for an incarnation whose deletion was completed by the join
// itself. It treats the copy of each side as deleted by the other.
func (j *joiner) noteFinalized(l, onA, onB *incarnation) {
	if onA == nil || onB == nil || !l.finalized() {
		return
	}
	j.noteDeleted(onA, j.b.seen)
	j.noteDeleted(onB, j.a.seen)
}

// rawJSON returns v in canonical form if it is valid JSON, and otherwise as a JSON string.
func rawJSON(v []byte) json.RawMessage {
	if n := parse(v); n != nil {
		return n.append(nil)
	}
	return appendString(nil, string(v))
}

// pathString formats a path like .spec.containers[name="web"].image.
func pathString(at []step) string {
	var b strings.Builder
	for _, s := range at {
		switch {
		case s.form == formFields && plainName(s.name):
			b.WriteString("." + s.name)
		case s.form == formFields:
			b.WriteString("[" + string(appendString(nil, s.name)) + "]")
		case s.form == formSet:
			b.WriteString("[=" + s.name + "]")
		default:
			b.WriteString("[" + itemString(s.form, s.name) + "]")
		}
	}
	return b.String()
}

func itemString(form, name string) string {
	values := parse([]byte(name))
	keys := keyedBy(form)
	if values == nil || values.kind != list || len(values.items) != len(keys) {
		return name
	}
	parts := make([]string, 0, len(keys))
	for i, v := range values.items {
		if v.kind == scalar && string(v.raw) != "null" {
			parts = append(parts, keys[i]+"="+string(v.raw))
		}
	}
	return strings.Join(parts, ",")
}

func plainName(s string) bool {
	for _, r := range s {
		if (r < 'a' || r > 'z') && (r < 'A' || r > 'Z') && (r < '0' || r > '9') && r != '_' && r != '-' {
			return false
		}
	}
	return s != ""
}
