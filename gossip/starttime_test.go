package gossip

import (
	"math"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/mootkube/moot/gossip/crdt"
)

func TestStartTimeIsCorrected(t *testing.T) {
	now := time.Date(2026, 5, 1, 12, 0, 0, 0, time.UTC)
	// ran returns a daemon with uptime age whose clock was off by wrong when it started.
	ran := func(age, wrong time.Duration) seniority {
		return seniority{startTime: crdt.TimestampAt(now.Add(wrong - age)), age: age}
	}
	const year = 365 * 24 * time.Hour
	timestamp := func(ago time.Duration) crdt.Timestamp { return crdt.TimestampAt(now.Add(-ago)) }
	for what, c := range map[string]struct {
		own    seniority
		others []seniority
		want   crdt.Timestamp // zero: unchanged
	}{
		"alone":                            {own: ran(time.Hour, -year)},
		"younger":                          {own: ran(time.Minute, 0), others: []seniority{ran(time.Hour, 0)}},
		"older":                            {own: ran(time.Hour, 0), others: []seniority{ran(time.Minute, 0)}},
		"starts in the past":               {ran(time.Second, -year), []seniority{ran(time.Hour, 0)}, timestamp(time.Second)},
		"starts a little in the past":      {ran(time.Second, -time.Minute), []seniority{ran(30*time.Second, 0)}, timestamp(time.Second)},
		"ran for long in the past":         {ran(time.Hour, -year), []seniority{ran(2*time.Hour, 0)}, timestamp(time.Hour)},
		"is the older, in the past":        {own: ran(2*time.Hour, -year), others: []seniority{ran(time.Hour, 0)}},
		"starts in the future":             {own: ran(time.Second, year), others: []seniority{ran(time.Hour, 0)}},
		"joins one of the future":          {ran(time.Second, 0), []seniority{ran(time.Hour, year)}, timestamp(time.Second - year)},
		"is met by one of the past":        {own: ran(time.Hour, 0), others: []seniority{ran(time.Second, -year)}},
		"is met by one of the future":      {own: ran(time.Hour, 0), others: []seniority{ran(time.Second, year)}},
		"the oldest bows to nobody":        {own: ran(time.Hour, 0), others: []seniority{ran(time.Second, year), ran(time.Minute, -year), ran(59*time.Minute, year)}},
		"after all that have run longer":   {ran(time.Second, -2*year), []seniority{ran(time.Minute, -year), ran(time.Hour, 0)}, timestamp(time.Second)},
		"after those that ran longer only": {ran(time.Minute, -year), []seniority{ran(time.Hour, 0), ran(time.Second, year)}, timestamp(time.Minute)},
		"as old, clocks a second apart":    {own: ran(time.Minute, -time.Second), others: []seniority{ran(time.Minute+time.Second, 0)}},
		"as old, years of it":              {own: ran(year, -time.Minute), others: []seniority{ran(year+time.Hour, 0)}},
		"says nothing of its age":          {own: ran(time.Second, 0), others: []seniority{{startTime: timestamp(-year)}, {}}},
		"says what cannot be":              {ran(time.Second, 0), []seniority{{startTime: math.MaxUint64 - 1, age: math.MaxInt64}}, math.MaxUint64},
		"says what is beyond all":          {ran(time.Second, 0), []seniority{{startTime: math.MaxUint64, age: math.MaxInt64}}, timestamp(-100 * year)},
	} {
		want := c.want
		if want == 0 {
			want = c.own.startTime
		}
		got := c.own.correctedStartTime(c.others...)
		if got != want {
			t.Errorf("%s: got %v from start time %v, want %v", what, got, c.own.startTime, want)
		}
		c.own.startTime = got
		if again := c.own.correctedStartTime(c.others...); again != got {
			t.Errorf("%s: corrected twice, to %v and then %v", what, got, again)
		}
	}
}

// Members with arbitrary clocks exchange greetings in any order until no start time changes. Then
// the member with the longest uptime leads, and its start time has never changed.
func TestStartTimesConvergeInUptimeOrder(t *testing.T) {
	now := time.Date(2026, 5, 1, 12, 0, 0, 0, time.UTC)
	rng := rand.New(rand.NewPCG(1, 2))
	for round := range 200 {
		all := make([]seniority, 2+rng.IntN(8))
		for i := range all {
			age := time.Duration(1+i) * time.Hour
			all[i] = seniority{startTime: crdt.TimestampAt(now.Add(time.Duration(rng.IntN(20)-10)*1000*time.Hour - age)), age: age}
		}
		first := all[len(all)-1]
		changes := 0
		for settled := false; !settled; {
			settled = true
			for _, i := range rng.Perm(len(all)) {
				for _, j := range rng.Perm(len(all)) {
					startTime := all[i].correctedStartTime(all[j])
					if startTime != all[i].startTime {
						settled = false
						changes++
					}
					all[i].startTime = startTime
				}
			}
		}
		if all[len(all)-1] != first {
			t.Fatalf("round %d: the oldest member changed its start time", round)
		}
		if most := len(all) * (len(all) - 1) / 2; changes > most {
			t.Errorf("round %d: %d changes among %d members", round, changes, len(all))
		}
		for i := 1; i < len(all); i++ {
			if all[i-1].startTime <= all[i].startTime {
				t.Fatalf("round %d: start times %v are not in uptime order", round, all)
			}
		}
	}
}
