package exchange

import (
	"testing"
	"time"
)

func TestAcks(t *testing.T) {
	q := newAcks(time.Hour)
	released := map[int64]bool{}
	write := func(rev int64) { q.AfterAck(rev, func() { released[rev] = true }) }
	write(1)
	if !released[1] {
		t.Error("a writer waits though there is no peer")
	}
	detach := q.attach("p")
	write(2)
	write(3)
	q.ack("p", 2)
	if !released[2] || released[3] {
		t.Errorf("after an ack of 2: %v", released)
	}
	q.SetLive(map[string]bool{"p": false})
	if !released[3] {
		t.Error("a writer waits for a peer that is not live")
	}
	q.SetLive(map[string]bool{"p": true})
	write(4)
	q.expire(time.Now().Add(2 * time.Hour))
	if !released[4] {
		t.Error("a writer still waits after the timeout")
	}
	write(5)
	if !released[5] {
		t.Error("a writer waits for a skipped slow peer")
	}
	q.ack("p", 5)
	write(6)
	if released[6] {
		t.Error("a writer does not wait for a peer that has caught up")
	}
	detach()
	if !released[6] {
		t.Error("a writer waits for a peer that is gone")
	}
	want := Counts{Peer: 1, Alone: 4, TimedOut: 1, PassedOver: 1}
	if got := q.Count(); got != want {
		t.Errorf("counted %+v, want %+v", got, want)
	}
}
