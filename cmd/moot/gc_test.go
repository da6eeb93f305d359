package main

import "testing"

const megabyte = 1 << 20

func TestGCPacerFollowsActivity(t *testing.T) {
	var p gcPacer
	for _, step := range []struct {
		what              string
		samples           int
		cycles, allocated uint64
		want              activity
	}{
		{"starting, with frequent collections", 9, 10, gcStartBytes / 10, activityStarting},
		{"started", 1, 10, gcStartBytes / 10, activityNormal},
		{"quiet for a while", 9, 0, megabyte / 2, activityNormal},
		{"quiet for ten seconds", 1, 0, megabyte / 2, activityIdle},
		{"quiet for a minute", 60, 0, megabyte / 2, activityIdle},
		{"a burst, with frequent collections because the heap is tight", 1, 3, 60 * megabyte, activityNormal},
		{"steady light work", 30, 0, 5 * megabyte, activityNormal},
		{"frequent collections", 1, 2, 200 * megabyte, activityBusy},
		{"fewer collections, because more garbage is allowed", 50, 1, 200 * megabyte, activityBusy},
		{"light work again", 10, 0, 5 * megabyte, activityNormal},
		{"frequent collections again", 1, 2, 200 * megabyte, activityBusy},
		{"quiet for nine seconds", 9, 0, 0, activityBusy},
		{"quiet for one more", 1, 0, 0, activityIdle},
	} {
		for range step.samples {
			p.sample(step.cycles, step.allocated)
		}
		if p.activity != step.want {
			t.Errorf("%s: activity %d, want %d", step.what, p.activity, step.want)
		}
	}
}

func TestGCPacerReactsToTheFirstCollectionOfABurst(t *testing.T) {
	for allocated, want := range map[uint64]activity{megabyte: activityIdle, 20 * megabyte: activityNormal} {
		p := gcPacer{activity: activityIdle}
		if p.collected(allocated); p.activity != want {
			t.Errorf("%d bytes: activity %d, want %d", allocated, p.activity, want)
		}
	}
}

func TestGCPercent(t *testing.T) {
	for _, c := range []struct {
		what         string
		activity     activity
		live, memory uint64
		want         int
	}{
		{"starting", activityStarting, 10 * megabyte, 16384 * megabyte, 300},
		{"starting with a large heap", activityStarting, 200 * megabyte, 16384 * megabyte, 20},
		{"idle", activityIdle, 100 * megabyte, 16384 * megabyte, 20},
		{"normal", activityNormal, 100 * megabyte, 16384 * megabyte, 50},
		{"busy", activityBusy, 100 * megabyte, 16384 * megabyte, 100},
		{"busy on a small machine", activityBusy, 512 * megabyte, 1024 * megabyte, 75},
		{"busy with a large heap", activityBusy, 2048 * megabyte, 4096 * megabyte, 75},
		{"busy with unknown memory", activityBusy, 100 * megabyte, 0, 50},
		{"busy with an empty heap", activityBusy, 0, 1024 * megabyte, 100},
	} {
		if got := (&gcPacer{activity: c.activity}).percent(c.live, c.memory); got != c.want {
			t.Errorf("%s: %d %%, want %d", c.what, got, c.want)
		}
	}
}
