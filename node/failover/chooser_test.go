package failover

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

func addr(last byte) netip.AddrPort {
	return netip.AddrPortFrom(netip.AddrFrom4([4]byte{192, 0, 2, last}), 6443)
}

func TestFirstOf(t *testing.T) {
	const never = time.Hour
	ok := func(after time.Duration) answer { return answer{after: after} }
	refused := func(after time.Duration) answer { return answer{after: after, err: errors.New("refused")} }
	tests := []struct {
		name    string
		answers []answer
		want    int // number of the chosen server, 0 for none
		after   time.Duration
		tried   int
	}{
		{"the first answers", []answer{ok(0), ok(0)}, 1, 0, 1},
		{"the first is slow but in time", []answer{ok(200 * time.Millisecond), ok(0)}, 1, 200 * time.Millisecond, 1},
		{"the first refuses: no pause", []answer{refused(0), ok(0)}, 2, 0, 2},
		{"the first is silent", []answer{ok(never), ok(0)}, 2, 300 * time.Millisecond, 2},
		{"two are silent", []answer{ok(never), ok(never), ok(time.Millisecond)}, 3, 601 * time.Millisecond, 3},
		{"a slow one beats later ones", []answer{ok(400 * time.Millisecond), ok(never), ok(0)}, 1, 400 * time.Millisecond, 2},
		{"one that refuses late", []answer{ok(never), refused(100 * time.Millisecond), ok(0)}, 3, 400 * time.Millisecond, 3},
		{"all refuse", []answer{refused(0), refused(time.Second), refused(0)}, 0, time.Second, 3},
		{"one alone", []answer{refused(0)}, 0, 0, 1},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var mu sync.Mutex
				var tried, servers []netip.AddrPort
				for i := range tt.answers {
					servers = append(servers, addr(byte(i+1)))
				}
				began := time.Now()
				got, err := firstOf(t.Context(), servers, tryNext, func(ctx context.Context, server netip.AddrPort) error {
					mu.Lock()
					tried = append(tried, server)
					mu.Unlock()
					return tt.answers[slices.Index(servers, server)].give(ctx)
				})
				if took := time.Since(began); took != tt.after {
					t.Errorf("took %s, want %s", took, tt.after)
				}
				if tt.want == 0 {
					if err == nil {
						t.Errorf("chose %s", got)
					}
				} else if err != nil || got != addr(byte(tt.want)) {
					t.Errorf("chose %s, %v, want number %d", got, err, tt.want)
				}
				mu.Lock()
				defer mu.Unlock()
				if !slices.Equal(tried, servers[:tt.tried]) {
					t.Errorf("tried %v, want the first %d", tried, tt.tried)
				}
			})
		})
	}
}

// answer is a server's response and the delay before it.
type answer struct {
	after time.Duration
	err   error
}

func (a answer) give(ctx context.Context) error {
	select {
	case <-time.After(a.after):
		return a.err
	case <-ctx.Done():
		return ctx.Err()
	}
}

func TestLearn(t *testing.T) {
	c := NewChooser([]netip.AddrPort{addr(1), addr(2)}, nil)
	c.Learn([]netip.AddrPort{addr(3), addr(1), addr(4)})
	if want := []netip.AddrPort{addr(1), addr(3), addr(4)}; !slices.Equal(c.servers, want) {
		t.Errorf("servers are %v, want %v", c.servers, want)
	}
}

func TestFirstOfEndsWithItsContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
		defer cancel()
		silent := func(ctx context.Context, _ netip.AddrPort) error { return answer{after: time.Hour}.give(ctx) }
		if _, err := firstOf(ctx, []netip.AddrPort{addr(1), addr(2)}, tryNext, silent); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("error %v", err)
		}
	})
}
