package exchange

import (
	"bytes"
	"fmt"
	"io"
	"slices"
	"sync"

	"github.com/klauspost/compress/flate"

	"github.com/mootkube/moot/gossip/crdt"
	"github.com/mootkube/moot/gossip/wire"
)

// packBytes is the size from which the record headers of a message are compressed.
const packBytes = 2 << 10

// records is one batch of a frame from the sender's tail. The last batch of a frame carries the
// sender's version vector and revision after that frame.
//
// The message has all record headers first, then the values. The keys, dots and timestamps of one
// frame are similar, so the headers compress well together. Values are not compressed.
type records struct {
	Last     bool
	Revision int64       // the sender's revision after this batch; only if Last
	Vector   crdt.Vector // changed entries of the sender's version vector; only if Last
	Records  []*crdt.Record
	Large    []large // announcements for the nil entries of Records
}

// large announces a record that is sent only on request.
type large struct {
	Index int // in Records
	Dot   crdt.Dot
}

const (
	recordsLast   = 1 << iota
	recordsPacked // the headers are compressed
)

// append appends the whole message to b.
func (m *records) append(b []byte) []byte {
	heads, values := m.heads()
	kind, flags := msgRecords, uint64(0)
	if len(m.Large) > 0 {
		kind = msgAnnounce
	}
	if m.Last {
		flags = recordsLast
	}
	size, sent := len(heads), heads
	if packed := pack(heads); packed != nil {
		flags, sent = flags|recordsPacked, packed
	}
	start := len(b)
	w := wire.Writer{B: wire.Begin(slices.Grow(b, 64+18*len(m.Vector)+len(sent)+values), kind)}
	w.Uint(flags)
	w.Int(m.Revision)
	w.Vector(m.Vector)
	w.Uint(uint64(len(m.Records)))
	w.Uint(uint64(size))
	w.Bytes(sent)
	for _, r := range m.Records {
		if r != nil {
			w.B = append(w.B, r.Value...)
		}
	}
	if kind == msgAnnounce {
		w.Uint(uint64(len(m.Large)))
		for _, l := range m.Large {
			w.Uint(uint64(l.Index))
			w.Uint(uint64(l.Dot.Origin))
			w.Uint(l.Dot.Seq)
		}
	}
	return wire.End(w.B, start)
}

// heads encodes the record headers and returns the total size of the values. An announced record
// has an empty header.
func (m *records) heads() (b []byte, values int) {
	one := make([]byte, 0, 256)
	w := wire.Writer{B: make([]byte, 0, 128*len(m.Records))}
	for _, r := range m.Records {
		one = one[:0]
		if r == nil {
			w.Bytes(one)
			continue
		}
		one = crdt.AppendSent(one, r)
		w.Bytes(one)
		w.Uint(uint64(len(r.Value)))
		values += len(r.Value)
	}
	return w.B, values
}

func decodeRecords(k wire.Kind, b []byte) (*records, error) {
	d := wire.Reader{B: b}
	flags := d.Uint()
	m := &records{Last: flags&recordsLast != 0, Revision: d.Int(), Vector: d.Vector()}
	n, size := d.Uint(), d.Uint()
	heads := wire.Reader{B: d.Bytes(), Err: d.Err}
	if d.Err == nil && flags&recordsPacked != 0 {
		heads.B, heads.Err = unpack(heads.B, size)
	}
	if n > maxRecords || n > uint64(len(heads.B)) {
		heads.Fail("too many records")
	}
	if heads.Err != nil {
		return nil, heads.Err
	}
	m.Records = make([]*crdt.Record, n)
	holes := 0
	for i := range m.Records {
		head := heads.Bytes()
		if heads.Err == nil && len(head) == 0 {
			holes++
			continue
		}
		value := d.Take(heads.Uint())
		if heads.Err != nil || d.Err != nil {
			d.Fail("invalid length")
			return nil, d.Err
		}
		r, err := crdt.DecodeSent(head, value)
		if err != nil {
			return nil, fmt.Errorf("%w: %w", wire.ErrMalformed, err)
		}
		m.Records[i] = r
	}
	if k == msgAnnounce {
		m.announced(&d)
	}
	if d.Err == nil && holes != len(m.Large) {
		d.Fail("a record is missing")
	}
	return m, d.End()
}

// announced reads which records are only announced.
func (m *records) announced(d *wire.Reader) {
	k := d.Uint()
	if k > uint64(len(m.Records)) {
		d.Fail("too many announcements")
		return
	}
	for range k {
		l := large{Index: int(min(d.Uint(), maxRecords)), Dot: crdt.Dot{Origin: crdt.Origin(d.Uint()), Seq: d.Uint()}}
		if d.Err == nil && (l.Index >= len(m.Records) || m.Records[l.Index] != nil || l.Dot.IsZero()) {
			d.Fail("invalid announcement")
		}
		m.Large = append(m.Large, l)
	}
}

// pack compresses the headers. It returns nil if that is not worthwhile.
func pack(heads []byte) []byte {
	if len(heads) < packBytes {
		return nil
	}
	var out bytes.Buffer
	if err := flate.StatelessDeflate(&out, heads, true, nil); err != nil || out.Len() >= len(heads) {
		return nil
	}
	return out.Bytes()
}

// unpackers pools decompressors, which take about 40 KB each.
var unpackers = sync.Pool{New: func() any { return flate.NewReader(nil) }}

// unpack reverses pack. It allocates memory for the actual data, not for the declared size.
func unpack(packed []byte, size uint64) ([]byte, error) {
	if size > wire.MaxMessage {
		return nil, fmt.Errorf("%w: %d bytes of record headers", wire.ErrMalformed, size)
	}
	in := unpackers.Get().(io.Reader)
	defer unpackers.Put(in)
	if err := in.(flate.Resetter).Reset(bytes.NewReader(packed), nil); err != nil {
		return nil, fmt.Errorf("%w: record headers: %w", wire.ErrMalformed, err)
	}
	heads, err := io.ReadAll(io.LimitReader(in, int64(size)+1))
	if err != nil {
		return nil, fmt.Errorf("%w: record headers: %w", wire.ErrMalformed, err)
	}
	if uint64(len(heads)) != size {
		return nil, fmt.Errorf("%w: not %d bytes of record headers", wire.ErrMalformed, size)
	}
	return heads, nil
}
