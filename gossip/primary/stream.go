package primary

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"sync"
	"time"

	"github.com/mootkube/moot/gossip/wire"
)

// Messages are JSON in the frames of package wire.
const (
	// From a member.
	msgHello  wire.Kind = 1
	msgAnswer wire.Kind = 2
	msgHurry  wire.Kind = 3 // requests an immediate renewal
	// From the leader.
	msgQuery   wire.Kind = 4
	msgPromise wire.Kind = 5
	msgRevoke  wire.Kind = 6
	msgAccept  wire.Kind = 7
	msgRenew   wire.Kind = 8
)

const (
	maxMessage = 16 << 20
	// A member has answerTimeout for an answer, and a stream ends after streamTimeout of silence.
	answerTimeout = 2500 * time.Millisecond
	streamTimeout = 6 * time.Second
)

type hello struct {
	Member
	TieBreaker TieBreaker `json:"tieBreaker"`
	Relayed    bool       `json:"relayed,omitempty"`
}

type request struct {
	Ballot  Ballot        `json:"term,omitzero"`
	Why     string        `json:"why,omitempty"`     // query: why this side is not primary
	Record  Record        `json:"record,omitzero"`   // accept
	Warning string        `json:"warning,omitempty"` // accept: for the administrator
	Lease   time.Duration `json:"lease,omitempty"`   // renew: its start, by the member's clock
	Granted []string      `json:"granted,omitempty"` // renew
}

type answer struct {
	Report
	Clock time.Duration `json:"clock"`
	// The remaining fields answer a query or a promise. Idle is the time since the member last
	// accepted or renewed. No lease of its components has started since then.
	Idle     time.Duration `json:"idle,omitempty"`
	Promised Ballot        `json:"promised,omitzero"`
	Record   Record        `json:"record,omitzero"`
}

// stream connects a member with the leader. It has one reader and any number of writers.
type stream struct {
	conn    *wire.Conn
	in      *bufio.Reader
	writing sync.Mutex
}

func newStream(conn net.Conn) *stream {
	timed := &wire.Conn{Conn: conn, Silence: streamTimeout, Stuck: answerTimeout}
	return &stream{conn: timed, in: bufio.NewReader(timed)}
}

func (s *stream) close() { _ = s.conn.Close() }

func (s *stream) send(kind wire.Kind, message any) error {
	body, err := json.Marshal(message)
	if err != nil {
		return err
	}
	s.writing.Lock()
	defer s.writing.Unlock()
	_, err = s.conn.Write(wire.End(append(wire.Begin(nil, kind), body...), 0))
	return err
}

func (s *stream) receive(message any) (wire.Kind, error) {
	kind, body, err := wire.Read(s.in, maxMessage)
	if err != nil {
		return 0, err
	}
	if err := json.Unmarshal(body, message); err != nil {
		return 0, fmt.Errorf("%w: %w", wire.ErrMalformed, err)
	}
	return kind, nil
}

// Serve handles the stream of a member until it ends. A node that does not lead relays it.
func (a *Agent) Serve(ctx context.Context, conn net.Conn) {
	s := newStream(conn)
	defer s.close()
	defer context.AfterFunc(ctx, s.close)()
	var h hello
	if kind, err := s.receive(&h); err != nil || kind != msgHello {
		return
	}
	switch upstream, _ := a.cfg.Upstream(); {
	case upstream == a.cfg.Self.Name:
		a.leader.serve(h, s)
	case upstream != "" && !h.Relayed && h.ID != a.cfg.Self.ID:
		a.relay(ctx, h, s, upstream)
	}
}

func (a *Agent) relay(ctx context.Context, h hello, member *stream, upstream string) {
	conn, err := a.dial(ctx, upstream)
	if err != nil {
		return // the member tries again
	}
	leader := newStream(conn)
	defer leader.close()
	if h.Relayed = true; leader.send(msgHello, h) != nil {
		return
	}
	forward := func(to, from *stream) {
		_, _ = io.Copy(to.conn, from.in) // both ends notice
		to.close()
		from.close()
	}
	var group sync.WaitGroup
	group.Go(func() { forward(leader, member) })
	forward(member, leader)
	group.Wait()
}

func (a *Agent) dial(ctx context.Context, name string) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, answerTimeout)
	defer cancel()
	return a.cfg.Dial(ctx, name)
}
