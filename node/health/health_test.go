package health

import (
	"fmt"
	"log/slog"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"
)

func TestTracker(t *testing.T) {
	var log strings.Builder
	tracker, start := Tracker{Log: slog.New(slog.NewTextHandler(&log, nil))}, time.Unix(1_800_000_000, 0)
	low := func(free string) Condition { return New(DiskLow, "/data", free+" are free") }
	side := New(NotPrimary, "side", "this side is not primary")
	for _, step := range []struct {
		at           time.Duration
		found        []Condition
		want, logged string
		verdict      Severity
	}{
		{0, nil, "", "", Healthy},
		{1, []Condition{low("900 MiB"), low("900 MiB"), side}, "DiskLow@1s", `level=WARN msg="900 MiB are free" code=DiskLow remedy=`, Warning},
		{5, []Condition{low("800 MiB")}, "DiskLow@1s", "", Warning}, // the side was primary again within its grace
		{10, []Condition{low("700 MiB"), side}, "DiskLow@1s", "", Warning},
		{25, []Condition{low("600 MiB"), side}, "NotPrimary@10s DiskLow@1s", `level=ERROR msg="this side is not primary"`, Critical},
		{30, []Condition{side}, "NotPrimary@10s", `msg="problem resolved" code=DiskLow`, Critical},
	} {
		log.Reset()
		current := tracker.Update(t.Context(), start.Add(step.at*time.Second), func() []Condition { return step.found })
		var got []string
		for _, c := range current {
			got = append(got, fmt.Sprintf("%s@%s", c.Code, c.Since.Sub(start)))
		}
		if strings.Join(got, " ") != step.want || Verdict(current) != step.verdict {
			t.Errorf("at %d s: %s with %q, want %s with %q", step.at, Verdict(current), got, step.verdict, step.want)
		}
		if lines := strings.Count(log.String(), "\n"); lines != min(len(step.logged), 1) || !strings.Contains(log.String(), step.logged) {
			t.Errorf("at %d s: logged %q, want %q", step.at, log.String(), step.logged)
		}
	}
}

func TestKindsAreComplete(t *testing.T) {
	seen := map[Code]bool{}
	for _, kind := range Kinds() {
		if seen[kind.Code] || kind.Means == "" || kind.Remedy == "" || kind.Severity != Warning && kind.Severity != Critical {
			t.Errorf("duplicate or incomplete: %+v", kind)
		}
		seen[kind.Code] = true
	}
}

func TestEveryCodeHasAKind(t *testing.T) {
	source, err := os.ReadFile("kinds.go")
	if err != nil {
		t.Fatal(err)
	}
	codes := regexp.MustCompile(`Code = "(\w+)"`).FindAllSubmatch(source, -1)
	if len(codes) != len(Kinds()) {
		t.Errorf("%d codes, but %d kinds", len(codes), len(Kinds()))
	}
	for _, code := range codes {
		if kindOf(Code(code[1])).Means == "" {
			t.Errorf("add %s to Kinds", code[1])
		}
	}
}
