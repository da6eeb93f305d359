package history

import (
	"encoding/binary"
	"fmt"
	"math"
	"net"
	"time"

	"github.com/mootkube/moot/gossip/crdt"
	"github.com/mootkube/moot/gossip/store"
	"github.com/mootkube/moot/gossip/term"
	"github.com/mootkube/moot/gossip/wire"
)

// encoder is the body of a message.
type encoder interface{ append(b []byte) []byte }

// emptyBody is the body of a message that has no content.
type emptyBody struct{}

func (emptyBody) append(b []byte) []byte { return b }

// write writes one message.
func write(conn net.Conn, k wire.Kind, m encoder) error {
	out := wire.Conn{Conn: conn, Stuck: sendTimeout}
	if _, err := out.Write(wire.End(m.append(wire.Begin(nil, k)), 0)); err != nil {
		return fmt.Errorf("send: %w", err)
	}
	return nil
}

// sendTimeout is how long a write to another member may make no progress.
const sendTimeout = 15 * time.Second

// writer encodes the types that this package's messages contain.
type writer struct{ wire.Writer }

func appendTo(b []byte) writer { return writer{wire.Writer{B: b}} }

// reader decodes the output of writer.
type reader struct{ wire.Reader }

func readFrom(b []byte) reader { return reader{wire.Reader{B: b}} }

func (w *writer) term(id term.ID) {
	w.Uint(id.Number)
	w.Uint(uint64(id.Leader))
}

func (r *reader) term() term.ID {
	id := term.ID{Number: r.Uint()}
	n := r.Uint()
	if n > math.MaxUint16 {
		r.Fail("invalid node number")
	}
	id.Leader = crdt.NodeNumber(n)
	return id
}

func (w *writer) terms(l term.Line) { w.Bytes(l.Append(nil)) }

func (r *reader) terms() term.Line {
	l, err := term.DecodeLine(r.Bytes())
	if err != nil {
		r.Fail(err.Error())
	}
	return l
}

func (w *writer) position(p store.Position) {
	w.terms(p.Terms)
	w.Int(p.Revision)
	w.Bool(p.Memory)
	w.Vector(p.Vector)
	w.Int(p.LastForgotten)
}

func (r *reader) position() store.Position {
	return store.Position{Terms: r.terms(), Revision: r.Int(), Memory: r.Bool(), Vector: r.Vector(), LastForgotten: r.Int()}
}

func (w *writer) start(s store.Start) {
	w.terms(s.Terms)
	w.Int(s.From)
	w.Bool(s.Snapshot)
	w.Vector(s.Vector)
}

func (r *reader) start() store.Start {
	return store.Start{Terms: r.terms(), From: r.Int(), Snapshot: r.Bool(), Vector: r.Vector()}
}

func (w *writer) segment(s *store.Segment) {
	w.Int(s.Revision)
	w.Vector(s.Vector)
	w.Int(s.Floor)
	w.Bool(s.Terms != nil)
	if s.Terms != nil {
		w.terms(s.Terms)
		w.Vector(s.Forgotten)
		w.Int(s.LastForgotten)
	}
	w.Uint(uint64(len(s.Records)))
	for _, r := range s.Records {
		// Reserve four bytes for the length, which comes first.
		at := len(w.B)
		w.B = crdt.AppendRecord(append(w.B, 0, 0, 0, 0), r)
		binary.BigEndian.PutUint32(w.B[at:], uint32(len(w.B)-at-4))
	}
}

func (r *reader) segment() store.Segment {
	s := store.Segment{Revision: r.Int(), Vector: r.Vector(), Floor: r.Int()}
	if r.Bool() {
		s.Terms, s.Forgotten, s.LastForgotten = r.terms(), r.Vector(), r.Int()
	}
	n := r.Count()
	s.Records = make([]*crdt.Record, 0, n)
	for range n {
		size := r.Take(4)
		if r.Err != nil {
			return s
		}
		record, err := crdt.DecodeRecord(r.Take(uint64(binary.BigEndian.Uint32(size))))
		if err != nil {
			r.Fail(err.Error())
			return s
		}
		s.Records = append(s.Records, record)
	}
	return s
}
