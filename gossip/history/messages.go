package history

import (
	"fmt"
	"math"

	"github.com/mootkube/moot/gossip/crdt"
	"github.com/mootkube/moot/gossip/store"
	"github.com/mootkube/moot/gossip/term"
	"github.com/mootkube/moot/gossip/wire"
)

// The messages of the protocol. A stream begins with msgStatus, msgPromise, msgCopy or msgCalls.
// After msgStatus or msgPromise, more of those two may follow.
const (
	msgStatus    wire.Kind = iota + 1 // any member: request for a status
	msgPromise                        // candidate: request not to follow an earlier term
	msgAnswer                         // response to both: a status
	msgCopy                           // follower: request for replication
	msgStart                          // leader: the starting point of replication
	msgSegment                        // leader: the next entries
	msgHeartbeat                      // leader: the confirmed revision
	msgAck                            // follower: the revision on its disk
	msgRefuse                         // leader: why the stream ends; the last message
	msgCalls                          // follower: this stream carries calls
	msgCall                           // follower: a call
	msgResult                         // leader: the result of a call
)

// status is a member's description of itself.
type status struct {
	Name      string
	Number    crdt.NodeNumber
	StartTime crdt.Timestamp
	Role      term.Role
	Solo      bool    // it is in no term yet and assigns its own revisions
	Term      term.ID // the term that it leads or follows
	Leader    string  // leader of Term; empty while there is none
	Direct    bool    // it follows the leader, not another follower
	Promised  term.ID
	Refused   bool // it refused the requested promise, for example because its leader is alive
	At        store.Position
	Shown     int64 // the newest revision visible to its readers
	Fit       bool  // its disk accepts writes
}

func (s *status) append(b []byte) []byte {
	w := appendTo(b)
	w.Text(s.Name)
	w.Uint(uint64(s.Number))
	w.Uint(uint64(s.StartTime))
	w.Uint(uint64(s.Role))
	w.Bool(s.Solo)
	w.term(s.Term)
	w.Text(s.Leader)
	w.Bool(s.Direct)
	w.term(s.Promised)
	w.Bool(s.Refused)
	w.position(s.At)
	w.Int(s.Shown)
	w.Bool(s.Fit)
	return w.B
}

func decodeStatus(b []byte) (*status, error) {
	r := readFrom(b)
	s := &status{
		Name: r.Text(), Number: crdt.NodeNumber(min(r.Uint(), math.MaxUint16)), StartTime: crdt.Timestamp(r.Uint()), Role: term.Role(min(r.Uint(), uint64(term.Leader))),
		Solo: r.Bool(), Term: r.term(), Leader: r.Text(), Direct: r.Bool(), Promised: r.term(), Refused: r.Bool(),
		At: r.position(), Shown: r.Int(), Fit: r.Bool(),
	}
	return s, r.End()
}

// promise asks a member not to follow any term before ID.
type promise struct {
	ID        term.ID
	Name      string
	StartTime crdt.Timestamp // start time of the candidate
}

func (m *promise) append(b []byte) []byte {
	w := appendTo(b)
	w.term(m.ID)
	w.Text(m.Name)
	w.Uint(uint64(m.StartTime))
	return w.B
}

func decodePromise(b []byte) (promise, error) {
	r := readFrom(b)
	m := promise{ID: r.term(), Name: r.Text(), StartTime: crdt.Timestamp(r.Uint())}
	return m, r.End()
}

// copyRequest asks for the entries after a position. A candidate that is catching up sets Any: the
// source then answers even if it has no leader.
type copyRequest struct {
	At       store.Position
	Any      bool
	Promised term.ID // the leader's term must not be older
}

func (m *copyRequest) append(b []byte) []byte {
	w := appendTo(b)
	w.position(m.At)
	w.Bool(m.Any)
	w.term(m.Promised)
	return w.B
}

func decodeCopyRequest(b []byte) (copyRequest, error) {
	r := readFrom(b)
	m := copyRequest{At: r.position(), Any: r.Bool(), Promised: r.term()}
	return m, r.End()
}

// startMessage is the response to a copyRequest.
type startMessage struct {
	Term   term.ID
	Leader string
	Direct bool // the sender is the leader
	Start  store.Start
}

func (m *startMessage) append(b []byte) []byte {
	w := appendTo(b)
	w.term(m.Term)
	w.Text(m.Leader)
	w.Bool(m.Direct)
	w.start(m.Start)
	return w.B
}

func decodeStart(b []byte) (startMessage, error) {
	r := readFrom(b)
	m := startMessage{Term: r.term(), Leader: r.Text(), Direct: r.Bool(), Start: r.start()}
	return m, r.End()
}

// heartbeat carries the confirmed revision and shows that the sender is alive. Sent is a reading of
// the sender's clock, which the ack echoes.
type heartbeat struct {
	Sent      int64
	Confirmed int64
	Digest    store.Digest // of the sender's state at that revision
}

func (m *heartbeat) append(b []byte) []byte {
	w := appendTo(b)
	w.Int(m.Sent)
	w.Int(m.Confirmed)
	w.Uint(m.Digest.Sum)
	w.Int(m.Digest.Keys)
	return w.B
}

func decodeHeartbeat(b []byte) (heartbeat, error) {
	r := readFrom(b)
	m := heartbeat{Sent: r.Int(), Confirmed: r.Int(), Digest: store.Digest{Sum: r.Uint(), Keys: r.Int()}}
	return m, r.End()
}

// ack reports the newest revision on the follower's disk and answers the newest heartbeat.
type ack struct {
	Revision int64
	Sent     int64
}

func (m *ack) append(b []byte) []byte {
	w := appendTo(b)
	w.Int(m.Revision)
	w.Int(m.Sent)
	return w.B
}

func decodeAck(b []byte) (ack, error) {
	r := readFrom(b)
	m := ack{Revision: r.Int(), Sent: r.Int()}
	return m, r.End()
}

// refusal says why a stream is refused or ended.
type refusal struct {
	Code reason
	Text string
}

type reason uint64

const (
	reasonOther         reason = iota
	reasonNoLeader             // the sender has no leader
	reasonFollowerAhead        // the sender lacks entries that the follower has
	reasonTerm                 // a new term has begun, possibly with the same leader; retry
	reasonResigned             // the sender has resigned as leader
)

func (r *refusal) Error() string { return fmt.Sprint("refused: ", r.Text) }

func (r *refusal) append(b []byte) []byte {
	w := appendTo(b)
	w.Uint(uint64(r.Code))
	w.Text(r.Text)
	return w.B
}

func decodeRefusal(b []byte) error {
	r := readFrom(b)
	m := &refusal{Code: reason(r.Uint()), Text: r.Text()}
	if err := r.End(); err != nil {
		return err
	}
	return m
}
