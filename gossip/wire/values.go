package wire

import (
	"encoding/binary"
	"fmt"

	"github.com/mootkube/moot/gossip/crdt"
)

// Writer appends values to B.
type Writer struct{ B []byte }

// Uint appends an unsigned varint.
func (w *Writer) Uint(u uint64) { w.B = binary.AppendUvarint(w.B, u) }

// Int appends a signed varint.
func (w *Writer) Int(i int64) { w.B = binary.AppendVarint(w.B, i) }

// Bytes appends v, prefixed with its length.
func (w *Writer) Bytes(v []byte) {
	w.Uint(uint64(len(v)))
	w.B = append(w.B, v...)
}

// Text appends a string.
func (w *Writer) Text(s string) {
	w.Uint(uint64(len(s)))
	w.B = append(w.B, s...)
}

// Bool appends a boolean.
func (w *Writer) Bool(v bool) {
	if v {
		w.Uint(1)
	} else {
		w.Uint(0)
	}
}

// Vector appends a version vector.
func (w *Writer) Vector(v crdt.Vector) {
	if len(v) == 0 {
		w.Uint(0)
		return
	}
	w.Bytes(v.Append(nil))
}

// Reader decodes values from the start of B. After the first error it returns zero values.
type Reader struct {
	B   []byte
	Err error
}

// Fail records that what is malformed, unless there was an earlier error.
func (r *Reader) Fail(what string) { r.fail(fmt.Errorf("%w: %s", ErrMalformed, what)) }

func (r *Reader) fail(err error) {
	if r.Err == nil {
		r.Err = err
	}
	r.B = nil
}

// Uint reads an unsigned varint.
func (r *Reader) Uint() uint64 {
	u, n := binary.Uvarint(r.B)
	if n <= 0 {
		r.Fail("invalid number")
		return 0
	}
	r.B = r.B[n:]
	return u
}

// Int reads a signed varint.
func (r *Reader) Int() int64 {
	i, n := binary.Varint(r.B)
	if n <= 0 {
		r.Fail("invalid number")
		return 0
	}
	r.B = r.B[n:]
	return i
}

// Count reads the length of a list whose elements take at least one byte each.
func (r *Reader) Count() int {
	n := r.Uint()
	if n > uint64(len(r.B)) {
		r.Fail("invalid count")
		return 0
	}
	return int(n)
}

// Take reads n bytes. The result shares memory with B.
func (r *Reader) Take(n uint64) []byte {
	if n > uint64(len(r.B)) {
		r.Fail("invalid length")
		return nil
	}
	v := r.B[:n:n]
	r.B = r.B[n:]
	return v
}

// Bytes reads length-prefixed bytes. The result shares memory with B.
func (r *Reader) Bytes() []byte { return r.Take(r.Uint()) }

// Text reads a string.
func (r *Reader) Text() string { return string(r.Bytes()) }

// Bool reads a boolean.
func (r *Reader) Bool() bool {
	u := r.Uint()
	if u > 1 {
		r.Fail("invalid boolean")
	}
	return u == 1
}

// Vector reads a version vector. It returns nil for an empty one.
func (r *Reader) Vector() crdt.Vector {
	b := r.Bytes()
	if len(b) == 0 {
		return nil
	}
	v, err := crdt.DecodeVector(b)
	if err != nil {
		r.fail(fmt.Errorf("%w: %w", ErrMalformed, err))
	}
	return v
}

// End returns the first error. It ignores trailing bytes, which a newer version may have added.
func (r *Reader) End() error { return r.Err }
