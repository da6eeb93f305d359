package gossip

import (
	"fmt"
	"math"
	"time"

	"github.com/mootkube/moot/gossip/crdt"
	"github.com/mootkube/moot/gossip/wire"
)

// Each member opens a stream to every other member, or to some in a large cluster. The caller sends
// a hello. The server answers with a welcome or a fail, and then sends heartbeats. Package exchange
// defines the other messages on the stream.
const (
	msgHello   wire.Kind = 1 // caller: who I am
	msgWelcome wire.Kind = 2 // who I am and what I have
	msgFail    wire.Kind = 3 // the reason for a refusal; the last message
	msgBeat    wire.Kind = 7 // I am alive; answers a probe
	msgProbe   wire.Kind = 9 // caller: what time is it
)

const (
	wireVersion = 3
	maxControl  = 24 << 20 // a message that carries no records
	maxText     = 4 << 10
)

// readAges reads the uptimes at the end of a greeting. Older versions do not send them, which
// counts as having just started.
func readAges(r *wire.Reader, self, lead *seniority) {
	if len(r.B) == 0 {
		return
	}
	self.age, lead.startTime, lead.age = readAge(r), crdt.Timestamp(r.Uint()), readAge(r)
}

func readAge(r *wire.Reader) time.Duration { return time.Duration(min(r.Uint(), math.MaxInt64)) }

func appendAges(w *wire.Writer, self, lead seniority) {
	w.Uint(uint64(self.age))
	w.Uint(uint64(lead.startTime))
	w.Uint(uint64(lead.age))
}

// The modes of a hello.
const (
	modeTail = iota + 1 // send the changes that the caller lacks, then new ones
	modeAsk             // send only the welcome
)

// hello opens a stream.
type hello struct {
	Mode    uint64
	Cluster string
	Name    string
	Self    seniority
	Lead    seniority // of the leader, if the caller knows it
}

func (m *hello) append(w *wire.Writer) {
	w.Uint(wireVersion)
	w.Uint(m.Mode)
	w.Text(m.Cluster)
	w.Text(m.Name)
	w.Uint(uint64(m.Self.startTime))
	appendAges(w, m.Self, m.Lead)
}

func decodeHello(b []byte) (hello, error) {
	d := wire.Reader{B: b}
	if v := d.Uint(); v != wireVersion {
		return hello{}, fmt.Errorf("%w: replication protocol version %d, not %d", wire.ErrMalformed, v, wireVersion)
	}
	m := hello{Mode: d.Uint(), Cluster: d.Text(), Name: d.Text(), Self: seniority{startTime: crdt.Timestamp(d.Uint())}}
	readAges(&d, &m.Self, &m.Lead)
	return m, d.End()
}

// welcome answers a hello.
type welcome struct {
	Name      string
	Self      seniority
	Lead      seniority // of the leader, if the server knows it
	Origin    crdt.Origin
	Revision  int64
	Vector    crdt.Vector
	Stable    crdt.Vector
	Uncovered crdt.Vector // see [Replica]
}

func (m *welcome) append(w *wire.Writer) {
	w.Text(m.Name)
	w.Uint(uint64(m.Self.startTime))
	w.Uint(uint64(m.Origin))
	w.Int(m.Revision)
	w.Vector(m.Vector)
	w.Vector(m.Stable)
	appendAges(w, m.Self, m.Lead)
	w.Vector(m.Uncovered)
}

func decodeWelcome(b []byte) (welcome, error) {
	d := wire.Reader{B: b}
	m := welcome{
		Name: d.Text(), Self: seniority{startTime: crdt.Timestamp(d.Uint())}, Origin: crdt.Origin(d.Uint()),
		Revision: d.Int(), Vector: d.Vector(), Stable: d.Vector(),
	}
	readAges(&d, &m.Self, &m.Lead)
	if len(d.B) > 0 { // older versions do not send this
		m.Uncovered = d.Vector()
	}
	return m, d.End()
}

// Why a server refuses a stream.
const (
	failOther = iota
	failForgotten
	failCluster
	failBusy
	failRemoved
)

// fail is a server's refusal.
type fail struct {
	Code uint64
	Text string
}

func (m *fail) append(w *wire.Writer) {
	w.Uint(m.Code)
	w.Text(m.Text[:min(len(m.Text), maxText)])
	// Older versions read the size of the sender's side here, and wipe their replica if their own
	// side is smaller. Send zero so that they never do.
	w.Uint(0)
	w.Text("")
}

func decodeFail(b []byte) (fail, error) {
	d := wire.Reader{B: b}
	m := fail{Code: d.Uint(), Text: d.Text()}
	return m, d.End()
}

// beat is a heartbeat. It shows that the server is alive, may answer a probe, and carries what has
// changed since the last heartbeat.
type beat struct {
	Probe    int64 // the follower's time in the probe that this answers, 0 for none
	Now      int64 // the server's time, Unix nanoseconds
	Stable   crdt.Vector
	Digest   string      // of the server's content at the version vector DigestAt
	DigestAt crdt.Vector // the server's vector that Digest belongs to
	Tailed   bool        // the follower was not refused
}

func (m *beat) append(w *wire.Writer) {
	w.Int(m.Probe)
	w.Int(m.Now)
	w.Vector(m.Stable)
	w.Text(m.Digest)
	w.Vector(m.DigestAt)
	w.Bool(m.Tailed)
}

func decodeBeat(b []byte) (beat, error) {
	d := wire.Reader{B: b}
	m := beat{Probe: d.Int(), Now: d.Int(), Stable: d.Vector(), Digest: d.Text(), DigestAt: d.Vector(), Tailed: d.Bool()}
	return m, d.End()
}

// probe carries the caller's time.
type probe int64

func (p probe) append(w *wire.Writer) { w.Int(int64(p)) }

func decodeProbe(b []byte) (int64, error) {
	d := wire.Reader{B: b}
	now := d.Int()
	return now, d.End()
}
