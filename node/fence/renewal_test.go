package fence

import (
	"fmt"
	"testing"
	"time"
)

const testLease = 10 * time.Second

func TestRenewalFromTheLeader(t *testing.T) {
	const now = deadline + time.Second
	valid := Renewal{Start: now, StopsWithin: ResetOff.StopsWithin(testLease)}
	for _, c := range []struct {
		name   string
		change func(*State, *Renewal)
		holds  int
		runs   bool
	}{
		{"valid", func(*State, *Renewal) {}, 2, true},
		{"shared claim", func(s *State, _ *Renewal) { s.Pods[0].Claims, s.Pods[1].Claims = "c", "c" }, 3, true},
		{"only a question", func(_ *State, r *Renewal) { r.Start = 0 }, 2, false},
		{"late", func(_ *State, r *Renewal) { r.Start -= testLease }, 2, false},
		{"from the future", func(_ *State, r *Renewal) { r.Start++ }, 0, false},
		{"the leader would not wait long enough", func(_ *State, r *Renewal) { r.StopsWithin-- }, 0, false},
		{"revoked", func(s *State, _ *Renewal) { s.Deadline = 0 }, 0, false},
		{"killed already", func(s *State, _ *Renewal) { s.FreezeFor = 0 }, 0, false},
		{"older daemon", func(s *State, _ *Renewal) { s.Lease = 0 }, 0, false},
		{"disarmed", func(s *State, _ *Renewal) { s.Armed = false }, 0, true},
		{"too many pods", func(s *State, _ *Renewal) {
			for i := range 200 {
				s.Pods = append(s.Pods, pod(fmt.Sprint(i)))
			}
		}, 0, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			dir, r, s := t.TempDir(), valid, leased(ResetOff, pod("a"), revoked(pod("b")))
			s.Boot, s.Lease, s.FreezeFor = load(t, dir).Boot, testLease, freezeFor
			c.change(&s, &r)
			must(t, Save(dir, s))
			holds := ParseHolds(renew(dir, r.Payload(), now))
			if s = load(t, dir); len(holds) != c.holds || s.Expired(now) == c.runs || s.Armed && !s.Expired(now+testLease) {
				t.Errorf("holds %v, state %+v", holds, s)
			}
			if s.Armed, s.Deadline = true, 0; !s.Revokes(now) {
				t.Error("the lease outlasts a revocation")
			}
		})
	}
}

// The leader computes the same digests, and a fence outlives upgrades.
func TestDigestIsCRC32(t *testing.T) {
	dir, s := t.TempDir(), leased(ResetOff, Pod{Identity: "123456789"})
	s.Lease = testLease
	must(t, Save(dir, s))
	if holds := ParseHolds(renew(dir, Renewal{StopsWithin: time.Hour}.Payload(), 0)); len(holds) != 1 || holds[0] != 0xcbf43926 {
		t.Errorf("got %x", holds)
	}
}

func FuzzRenewal(f *testing.F) {
	f.Add(Renewal{Start: deadline, StopsWithin: time.Hour}.Payload())
	f.Add([]byte(`{"startNs":9223372036854775807,"stopsWithinNs":9223372036854775807}`))
	f.Fuzz(func(t *testing.T, payload []byte) {
		dir, s := t.TempDir(), leased(ResetOff, pod("a"))
		s.Boot, s.Lease = load(t, dir).Boot, testLease
		must(t, Save(dir, s))
		ParseHolds(payload)
		if renew(dir, payload, deadline-1); !load(t, dir).Expired(deadline + testLease) {
			t.Error("the lease is too long")
		}
	})
}
