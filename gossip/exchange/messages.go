package exchange

import (
	"math"

	"github.com/mootkube/moot/gossip/crdt"
	"github.com/mootkube/moot/gossip/wire"
)

// The messages of the exchange. Package gossip sends other kinds on the same stream.
const (
	msgRecords  wire.Kind = 4 // from the sender: changes, in its order
	msgAnnounce wire.Kind = 5 // from the sender: the same, but large records are only announced
	msgPull     wire.Kind = 6 // from the receiver: request for announced records
	msgAck      wire.Kind = 8 // from the receiver: the changes on its disk
)

const maxRecords = 1 << 16 // per message

// ack reports the receiver's durable progress: the number of batches of this stream, the sender's
// revision, and the entries of its version vector that changed since the last ack. The first ack
// tells the sender where to start.
type ack struct {
	Batches  uint64
	Revision int64
	Vector   crdt.Vector
}

func (m *ack) append(w *wire.Writer) {
	w.Uint(m.Batches)
	w.Int(m.Revision)
	w.Vector(m.Vector)
}

func decodeAck(b []byte) (ack, error) {
	r := wire.Reader{B: b}
	m := ack{Batches: r.Uint(), Revision: r.Int(), Vector: r.Vector()}
	return m, r.End()
}

// pull asks for announced records of the last message, by index.
type pull struct{ Want []int }

func (m *pull) append(w *wire.Writer) {
	w.Uint(uint64(len(m.Want)))
	for _, i := range m.Want {
		w.Uint(uint64(i))
	}
}

func decodePull(b []byte) (pull, error) {
	r := wire.Reader{B: b}
	var m pull
	for range r.Count() {
		m.Want = append(m.Want, int(min(r.Uint(), math.MaxInt32)))
	}
	return m, r.End()
}
