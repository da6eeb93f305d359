package crdt

import (
	"errors"
	"fmt"
)

// Record is one change of one key, together with the key's complete state after the change. It is
// the unit of storage and replication. Create, Mod, Version and Deadline are local to a replica;
// the other fields are replicated unchanged.
//
// Dot and Timestamp identify the change that produced the record: the write itself or, after a join,
// the incoming change. All other replicated fields depend only on the set of included changes, not
// on where they were joined.
//
// Records are immutable, so their slices can be shared.
type Record struct {
	Key     []byte
	Value   []byte // the value after the change; empty for a delete
	Deleted bool

	Dot       Dot
	Timestamp Timestamp

	Create  Revision // revision at which this incarnation was created
	Mod     Revision // revision of this change
	Version int64    // changes since Create, 1 for the create itself

	Lease    int64 // lease the key is attached to, 0 for none
	Deadline int64 // lease expiry in Unix milliseconds on the clock of Timestamp, 0 for never

	UID        string // of the visible object, empty when it has none
	APIVersion string // API version in which the object is stored

	// Meta encodes the rest of the state: the version vector, the last writer of each field and the
	// hidden incarnations. It is empty for a key that was written once.
	Meta []byte

	// Unknown preserves encoded fields that a newer version added.
	Unknown []byte
}

// Covers reports whether the state that r carries includes the change d.
func (r *Record) Covers(d Dot) bool {
	if d.IsZero() || r.Dot.Origin == d.Origin && r.Dot.Seq >= d.Seq {
		return true
	}
	if len(r.Meta) == 0 {
		return false
	}
	in := reader{b: r.Meta}
	return in.header()&metaSeen != 0 && in.covers(d)
}

// Joined reports whether the record is the result of joining concurrent changes. If so, its dot
// does not summarize it: another record may cover the dot and still lack other changes.
func (r *Record) Joined() bool { return len(r.Meta) > 1 && r.Meta[1]&metaJoined != 0 }

// AppendState appends the part of r that is equal on all replicas that include the same changes of
// the key. This excludes the dot, the timestamp and the local fields.
func AppendState(b []byte, r *Record) ([]byte, error) {
	s, err := decodeState(r)
	if err != nil {
		return b, fmt.Errorf("encode state of %q: %w", r.Key, err)
	}
	b = appendBlob(b, r.Key)
	b = s.seen.Append(b)
	b = s.appendEnded(b)
	b = s.appendIncarnations(b)
	if !r.Deleted {
		b = appendBlob(b, r.UID)
		b = appendBlob(b, r.APIVersion)
		b = appendBlob(b, r.Value)
	}
	return b, nil
}

// Valid checks the record's invariants. It must have a key, a dot and a timestamp. If it has a
// revision, its revisions and version must be consistent.
func (r *Record) Valid() error {
	if err := r.valid(); err != nil {
		return fmt.Errorf("validate record %q: %w", r.Key, err)
	}
	return nil
}

func (r *Record) valid() error {
	switch {
	case len(r.Key) == 0:
		return errors.New("no key")
	case r.Dot.IsZero():
		return errors.New("no dot")
	case r.Timestamp == 0:
		return errors.New("no timestamp")
	case r.Deleted && len(r.Value) > 0:
		return errors.New("a delete carries a value")
	case r.Mod < 0 || r.Create < 0 || r.Version < 0 || r.Deadline < 0:
		return errors.New("a negative number")
	}
	if err := r.Dot.valid(); err != nil {
		return err
	}
	if len(r.Meta) > 0 {
		if _, err := decodeState(r); err != nil {
			return err
		}
	}
	if r.Mod == 0 {
		return nil
	}
	return r.validRevisions()
}

func (r *Record) validRevisions() error {
	if r.Deleted {
		if r.Create != 0 || r.Version != 0 {
			return errors.New("a delete has a create revision or a version")
		}
		return nil
	}
	if r.Create == 0 || r.Create > r.Mod {
		return fmt.Errorf("create revision %d does not fit revision %d", r.Create, r.Mod)
	}
	if r.Version < 1 || (r.Version == 1) != (r.Create == r.Mod) {
		return fmt.Errorf("version %d does not fit create revision %d and revision %d", r.Version, r.Create, r.Mod)
	}
	return nil
}
