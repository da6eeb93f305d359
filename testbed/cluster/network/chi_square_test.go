package network

import (
	"errors"
	"math"
	"testing"
)

// unevenness returns Pearson's chi-square of counts against a uniform distribution, and its
// p-value.
func unevenness(counts []int) (chi2, p float64, err error) {
	sum := 0
	for _, n := range counts {
		sum += n
	}
	if len(counts) < 2 || sum == 0 {
		return 0, 0, errors.New("nothing to compare")
	}
	want := float64(sum) / float64(len(counts))
	for _, n := range counts {
		chi2 += (float64(n) - want) * (float64(n) - want) / want
	}
	return chi2, beyond(chi2, len(counts)-1), nil
}

// beyond is the upper tail of the chi-square distribution, by its closed forms
// for even and odd degrees of freedom (Abramowitz and Stegun 26.4.4 and 26.4.5).
func beyond(chi2 float64, freedom int) float64 {
	if chi2 <= 0 {
		return 1
	}
	half := chi2 / 2
	if freedom%2 == 0 {
		term, sum := 1.0, 1.0
		for i := 1; i < freedom/2; i++ {
			term *= half / float64(i)
			sum += term
		}
		return math.Exp(-half) * sum
	}
	term, sum := math.Sqrt(chi2), 0.0
	for i := 1; i <= (freedom-1)/2; i++ {
		sum += term
		term *= chi2 / float64(2*i+1)
	}
	return math.Erfc(math.Sqrt(half)) + math.Sqrt(2/math.Pi)*math.Exp(-half)*sum
}

func TestBeyond(t *testing.T) {
	// Critical values from standard chi-square tables.
	for _, c := range []struct {
		chi2    float64
		freedom int
		p       float64
	}{
		{3.841, 1, 0.05}, {5.991, 2, 0.05}, {7.815, 3, 0.05}, {9.488, 4, 0.05}, {11.070, 5, 0.05}, {20.515, 5, 0.001}, {18.307, 10, 0.05}, {0, 5, 1},
	} {
		if got := beyond(c.chi2, c.freedom); math.Abs(got-c.p) > 1e-4 {
			t.Errorf("beyond(%v, %d) = %v, want %v", c.chi2, c.freedom, got, c.p)
		}
	}
}

func TestUnevenness(t *testing.T) {
	if chi2, p, err := unevenness([]int{100, 100, 100}); chi2 != 0 || p != 1 || err != nil {
		t.Errorf("%v %v %v", chi2, p, err)
	}
	if chi2, p, err := unevenness([]int{200, 100, 0}); chi2 != 100*2 || p > 1e-40 || err != nil {
		t.Errorf("%v %v %v", chi2, p, err)
	}
	if _, _, err := unevenness([]int{0, 0}); err == nil {
		t.Error("all counts are zero: no error")
	}
}
