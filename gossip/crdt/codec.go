package crdt

import (
	"errors"
	"fmt"
	"math"

	"google.golang.org/protobuf/encoding/protowire"
)

// Size limits of [DecodeRecord].
const (
	MaxKeyBytes     = 64 << 10
	MaxValueBytes   = 64 << 20
	MaxMetaBytes    = 64 << 20
	maxNameBytes    = 4 << 10
	maxUnknownBytes = 1 << 20
)

// ErrMalformed reports bytes that are not a record.
var ErrMalformed = errors.New("malformed record")

// Field numbers of an encoded record, in protocol buffers wire format. A number
// is never reused.
const (
	fieldKey protowire.Number = iota + 1
	fieldValue
	fieldDeleted
	fieldOrigin
	fieldSeq
	fieldTimestamp
	_ // reserved: the parent's origin, sequence and timestamp before format 2
	_
	_
	fieldCreate
	fieldMod
	fieldVersion
	fieldLease
	fieldDeadline
	fieldUID
	fieldAPIVersion
	_ // reserved: the paths of one change before format 2
	fieldMeta
)

// AppendRecord appends the encoding of r to b. Equal records have equal encodings. The value comes
// after all known fields, so a reader that needs only the header can stop before it.
func AppendRecord(b []byte, r *Record) []byte {
	b = appendHeader(b, r, true)
	b = appendBytes(b, fieldValue, r.Value)
	return append(b, r.Unknown...)
}

// AppendSent appends the encoding of r for another replica to b. It omits the value, and also the
// revisions and the version, which are local to this replica.
func AppendSent(b []byte, r *Record) []byte { return append(appendHeader(b, r, false), r.Unknown...) }

func appendHeader(b []byte, r *Record, local bool) []byte {
	b = appendBytes(b, fieldKey, r.Key)
	if r.Deleted {
		b = appendVarint(b, fieldDeleted, 1)
	}
	b = appendFixed(b, fieldOrigin, uint64(r.Dot.Origin))
	b = appendVarint(b, fieldSeq, r.Dot.Seq)
	b = appendFixed(b, fieldTimestamp, uint64(r.Timestamp))
	if local {
		b = appendFixed(b, fieldCreate, uint64(r.Create))
		b = appendFixed(b, fieldMod, uint64(r.Mod))
		b = appendVarint(b, fieldVersion, uint64(r.Version))
	}
	b = appendVarint(b, fieldLease, uint64(r.Lease))
	b = appendVarint(b, fieldDeadline, uint64(r.Deadline))
	b = appendBytes(b, fieldUID, []byte(r.UID))
	b = appendBytes(b, fieldAPIVersion, []byte(r.APIVersion))
	return appendBytes(b, fieldMeta, r.Meta)
}

func appendBytes(b []byte, n protowire.Number, v []byte) []byte {
	if len(v) == 0 {
		return b
	}
	b = protowire.AppendTag(b, n, protowire.BytesType)
	return protowire.AppendBytes(b, v)
}

func appendVarint(b []byte, n protowire.Number, v uint64) []byte {
	if v == 0 {
		return b
	}
	b = protowire.AppendTag(b, n, protowire.VarintType)
	return protowire.AppendVarint(b, v)
}

func appendFixed(b []byte, n protowire.Number, v uint64) []byte {
	if v == 0 {
		return b
	}
	b = protowire.AppendTag(b, n, protowire.Fixed64Type)
	return protowire.AppendFixed64(b, v)
}

// DecodeRecord decodes one record. The result shares memory with b. It returns [ErrMalformed] if b
// is not a record, exceeds a size limit or decodes to an invalid record. It never panics.
func DecodeRecord(b []byte) (*Record, error) {
	r := &Record{}
	if err := r.decode(b); err != nil {
		return nil, err
	}
	return r.decoded()
}

// DecodeSent is like [DecodeRecord] for the output of [AppendSent]. It sets the record's value to
// value.
func DecodeSent(b, value []byte) (*Record, error) {
	r := &Record{}
	if err := r.decode(b); err != nil {
		return nil, err
	}
	if len(r.Value) > 0 || r.Mod != 0 || r.Create != 0 || r.Version != 0 || len(value) > MaxValueBytes {
		return nil, fmt.Errorf("decode record: %w: unexpected or oversized value, or revisions of another replica", ErrMalformed)
	}
	if len(value) > 0 {
		r.Value = value
	}
	return r.decoded()
}

// ValueOf returns the value of an encoded record without decoding the other fields. The result
// shares memory with b.
func ValueOf(b []byte) ([]byte, error) {
	for len(b) > 0 {
		num, typ, n := protowire.ConsumeTag(b)
		if n < 0 {
			return nil, fmt.Errorf("decode record tag: %w: %w", ErrMalformed, protowire.ParseError(n))
		}
		b = b[n:]
		if num == fieldValue && typ == protowire.BytesType {
			value, n := protowire.ConsumeBytes(b)
			if n < 0 {
				return nil, fmt.Errorf("decode record field %d: %w: %w", num, ErrMalformed, protowire.ParseError(n))
			}
			return value, nil
		}
		if n = protowire.ConsumeFieldValue(num, typ, b); n < 0 {
			return nil, fmt.Errorf("decode record field %d: %w: %w", num, ErrMalformed, protowire.ParseError(n))
		}
		b = b[n:]
	}
	return nil, nil
}

func (r *Record) decode(b []byte) error {
	for len(b) > 0 {
		num, typ, n := protowire.ConsumeTag(b)
		if n < 0 {
			return fmt.Errorf("decode record tag: %w: %w", ErrMalformed, protowire.ParseError(n))
		}
		m := protowire.ConsumeFieldValue(num, typ, b[n:])
		if m < 0 {
			return fmt.Errorf("decode record field %d: %w: %w", num, ErrMalformed, protowire.ParseError(m))
		}
		field := b[:n+m]
		known, err := r.decodeField(num, typ, field[n:])
		if err != nil {
			return fmt.Errorf("decode record field %d: %w: %w", num, ErrMalformed, err)
		}
		if !known {
			r.Unknown = append(r.Unknown, field...)
			if len(r.Unknown) > maxUnknownBytes {
				return fmt.Errorf("decode record: %w: too many unknown fields", ErrMalformed)
			}
		}
		b = b[n+m:]
	}
	return nil
}

// decoded validates a freshly decoded r and returns it.
func (r *Record) decoded() (*Record, error) {
	if err := r.Valid(); err != nil {
		return nil, fmt.Errorf("decode record: %w: %w", ErrMalformed, err)
	}
	return r, nil
}

// decodeField sets the field num from v, which holds exactly one well-formed
// value of typ. It reports false for a field it does not know.
func (r *Record) decodeField(num protowire.Number, typ protowire.Type, v []byte) (bool, error) {
	switch typ {
	case protowire.BytesType:
		data, _ := protowire.ConsumeBytes(v)
		return r.setBytes(num, data)
	case protowire.VarintType:
		u, _ := protowire.ConsumeVarint(v)
		return r.setNumber(num, u, false)
	case protowire.Fixed64Type:
		u, _ := protowire.ConsumeFixed64(v)
		return r.setNumber(num, u, true)
	}
	if num <= fieldMeta {
		return false, errors.New("wrong wire type")
	}
	return false, nil
}

func (r *Record) setBytes(num protowire.Number, v []byte) (bool, error) {
	limit := maxNameBytes
	switch num {
	case fieldKey:
		limit, r.Key = MaxKeyBytes, v
	case fieldValue:
		limit, r.Value = MaxValueBytes, v
	case fieldUID:
		r.UID = string(v[:min(len(v), limit)])
	case fieldAPIVersion:
		r.APIVersion = string(v[:min(len(v), limit)])
	case fieldMeta:
		limit, r.Meta = MaxMetaBytes, v
	default:
		if num <= fieldMeta {
			return false, errors.New("wrong wire type")
		}
		return false, nil
	}
	if len(v) > limit {
		return false, fmt.Errorf("%d bytes, at most %d allowed", len(v), limit)
	}
	return true, nil
}

func (r *Record) setNumber(num protowire.Number, v uint64, fixed bool) (bool, error) {
	wantFixed := true
	switch num {
	case fieldOrigin:
		r.Dot.Origin = Origin(v)
	case fieldTimestamp:
		r.Timestamp = Timestamp(v)
	case fieldCreate:
		r.Create = Revision(v)
	case fieldMod:
		r.Mod = Revision(v)
	default:
		wantFixed = false
		if known, err := r.setVarint(num, v); !known || err != nil {
			return known, err
		}
	}
	if fixed != wantFixed {
		return false, errors.New("wrong wire type")
	}
	return true, nil
}

func (r *Record) setVarint(num protowire.Number, v uint64) (bool, error) {
	switch num {
	case fieldDeleted:
		if v > 1 {
			return false, errors.New("not a boolean")
		}
		r.Deleted = v == 1
	case fieldSeq:
		r.Dot.Seq = v
	case fieldVersion:
		r.Version = int64(v)
	case fieldLease:
		r.Lease = int64(v)
	case fieldDeadline:
		if v > math.MaxInt64 {
			return false, errors.New("deadline out of range")
		}
		r.Deadline = int64(v)
	default:
		if num <= fieldMeta {
			return false, errors.New("wrong wire type")
		}
		return false, nil
	}
	return true, nil
}
