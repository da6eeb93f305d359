package etcd

import (
	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/encoding/proto"
	"google.golang.org/grpc/mem"
)

// directResponse is a response that is encoded directly from the store's result. All responses that
// carry values are of this kind; the others use generated protobuf code. This saves one message per
// key, and long values are passed to the transport without a copy.
type directResponse interface {
	// length is the length of the message.
	length() int
	// encode appends the message.
	encode(e *encoder)
}

// codec is the protobuf codec, extended by [directResponse].
type codec struct{ encoding.CodecV2 }

func newCodec() codec { return codec{encoding.GetCodecV2(proto.Name)} }

// Marshal implements [encoding.CodecV2].
func (c codec) Marshal(v any) (mem.BufferSlice, error) {
	if a, ok := v.(directResponse); ok {
		return marshal(a), nil
	}
	return c.CodecV2.Marshal(v)
}

// zeroCopyBytes is the length from which a value is passed to the transport without a copy.
const zeroCopyBytes = 1 << 10

// encoder builds a message in the protobuf wire format as a list of buffers: its own bytes,
// alternating with references to long values.
type encoder struct {
	parts   mem.BufferSlice
	buf     []byte
	flushed int // buf[:flushed] is already in parts
}

// blockBytes is what the encoder allocates at a time for its own bytes.
const blockBytes = 8 << 10

func marshal(a directResponse) mem.BufferSlice {
	e := encoder{buf: make([]byte, 0, min(a.length(), blockBytes))}
	a.encode(&e)
	e.flush()
	return e.parts
}

func (e *encoder) flush() {
	if e.flushed < len(e.buf) {
		e.parts = append(e.parts, mem.SliceBuffer(e.buf[e.flushed:len(e.buf):len(e.buf)]))
		e.flushed = len(e.buf)
	}
}

// reserve makes room for n bytes without moving the bytes written so far.
func (e *encoder) reserve(n int) {
	if cap(e.buf)-len(e.buf) < n {
		e.flush()
		e.buf, e.flushed = make([]byte, 0, max(n, blockBytes)), 0
	}
}

// Field numbers are below 16 here, so a tag is one byte.

const (
	wireVarint = 0
	wireBytes  = 2
)

func (e *encoder) tag(field, wire byte) { e.buf = append(e.buf, field<<3|wire) }

func (e *encoder) varint(n uint64) {
	for n >= 0x80 {
		e.buf = append(e.buf, byte(n)|0x80)
		n >>= 7
	}
	e.buf = append(e.buf, byte(n))
}

// number writes a varint field unless n is zero.
func (e *encoder) number(field byte, n uint64) {
	if n != 0 {
		e.tag(field, wireVarint)
		e.varint(n)
	}
}

func (e *encoder) flag(field byte, set bool) {
	if set {
		e.number(field, 1)
	}
}

// bytes writes a bytes field unless b is empty.
func (e *encoder) bytes(field byte, b []byte) {
	if len(b) == 0 {
		return
	}
	e.open(field, len(b))
	if len(b) < zeroCopyBytes {
		e.buf = append(e.buf, b...)
		return
	}
	e.flush()
	e.parts = append(e.parts, mem.SliceBuffer(b))
}

// open begins a field of a known length.
func (e *encoder) open(field byte, length int) {
	e.tag(field, wireBytes)
	e.varint(uint64(length))
}

func varintLength(n uint64) int {
	length := 1
	for n >= 0x80 {
		length++
		n >>= 7
	}
	return length
}

func numberLength(n uint64) int {
	if n == 0 {
		return 0
	}
	return 1 + varintLength(n)
}

func flagLength(set bool) int {
	if set {
		return 2
	}
	return 0
}

// fieldLength is the length of a field of a known length, written even if empty.
func fieldLength(length int) int { return 1 + varintLength(uint64(length)) + length }

func bytesLength(b []byte) int {
	if len(b) == 0 {
		return 0
	}
	return fieldLength(len(b))
}
