package harness

import (
	"slices"
	"testing"
	"time"
)

func TestQuantile(t *testing.T) {
	var hundred []time.Duration
	for i := range 100 {
		hundred = append(hundred, time.Duration(100-i))
	}
	for _, c := range []struct {
		of   []time.Duration
		p    float64
		want time.Duration
	}{
		{nil, 0.5, 0}, {[]time.Duration{7}, 0.99, 7}, {[]time.Duration{3, 1, 2}, 0.5, 2}, {[]time.Duration{4, 3, 2, 1}, 0.5, 2},
		{hundred, 0.5, 50}, {hundred, 0.99, 99}, {hundred, 1, 100}, {hundred, 0, 1},
	} {
		if got := Quantile(slices.Clone(c.of), c.p); got != c.want {
			t.Errorf("quantile %v of %d: %d, want %d", c.p, len(c.of), got, c.want)
		}
	}
}

func TestRemoveWord(t *testing.T) {
	if rest, ok := RemoveWord("a b a", "a"); !ok || rest != "b a" {
		t.Errorf("%q, %t", rest, ok)
	}
	if rest, ok := RemoveWord("ab", "a"); ok || rest != "ab" {
		t.Errorf("%q, %t", rest, ok)
	}
}
