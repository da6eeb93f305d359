package replication

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/watch"

	"github.com/mootkube/moot/testbed/harness"
)

// A skipped change counts as seen with the next one; a later repeat does not count.
func TestSightings(t *testing.T) {
	s := &sightings{at: make([]time.Time, 4), last: make(chan struct{})}
	at := func(n int) time.Time { return time.Unix(int64(n), 0) }
	s.saw(-1, at(1))
	s.saw(0, at(2))
	s.saw(2, at(3))
	s.saw(2, at(4))
	select {
	case <-s.last:
		t.Fatal("finished before the last change was seen")
	default:
	}
	s.saw(9, at(5))
	<-s.last
	if want := []time.Time{at(2), at(3), at(3), at(5)}; !slices.Equal(s.at, want) {
		t.Errorf("%v, want %v", s.at, want)
	}
}

// sightings are the moments at which one node's watch showed each change.
type sightings struct {
	node string
	mu   sync.Mutex
	at   []time.Time // by number of the change; zero: not yet
	last chan struct{}
}

// saw records that all changes up to n are visible. A watch may skip to a later change.
func (s *sightings) saw(n int, now time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for i := min(n, len(s.at)-1); i >= 0 && s.at[i].IsZero(); i-- {
		s.at[i] = now
		if i == len(s.at)-1 {
			close(s.last)
		}
	}
}

// Spread changes an object through one node, one change at a time, and measures when a watch on
// each node shows each change. All times come from this process's clock. Then it compares the
// digests.
func Spread(ctx context.Context, b *harness.Bed, from string, changes, size int, every time.Duration) error {
	s, err := b.NewSpace(ctx, "spread", from)
	if err != nil {
		return err
	}
	pad := strings.Repeat("x", size)
	if err := s.Config(ctx, from, "change", map[string]string{"n": "-1", "pad": pad}); err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	g, gctx := errgroup.WithContext(ctx)
	var seen []*sightings
	for _, node := range b.Nodes {
		w := &sightings{node: node, at: make([]time.Time, changes), last: make(chan struct{})}
		seen = append(seen, w)
		in, err := watchChange(gctx, s, node)
		if err != nil {
			return err
		}
		defer in.Stop()
		g.Go(func() error { return w.run(gctx, in) })
	}
	sent, acked := make([]time.Time, changes), make([]time.Time, changes)
	tick := time.NewTicker(every)
	defer tick.Stop()
	for i := range changes {
		sent[i] = time.Now()
		if err := s.Patch(gctx, from, "change", map[string]string{"n": strconv.Itoa(i), "pad": pad}); err != nil {
			return err
		}
		acked[i] = time.Now()
		<-tick.C
	}
	if err := g.Wait(); err != nil {
		return err
	}
	reportSpread(s, from, seen, sent, acked)
	if _, err := b.SameDigest(ctx, b.Nodes); err != nil {
		return err
	}
	b.Printf("all %d digests equal", len(b.Nodes))
	return s.End(ctx, from)
}

// watchChange waits until the object is on a node and watches it there.
func watchChange(ctx context.Context, s *harness.Space, node string) (watch.Interface, error) {
	c, err := s.Client(node)
	if err != nil {
		return nil, err
	}
	var version string
	err = s.Eventually(ctx, "the object on "+node, func(ctx context.Context) error {
		m, err := c.CoreV1().ConfigMaps(s.Name).Get(ctx, "change", metav1.GetOptions{})
		if err == nil {
			version = m.ResourceVersion
		}
		return err
	})
	if err != nil {
		return nil, err
	}
	in, err := c.CoreV1().ConfigMaps(s.Name).Watch(ctx, metav1.ListOptions{
		FieldSelector: "metadata.name=change", ResourceVersion: version,
	})
	if err != nil {
		return nil, fmt.Errorf("watch on %s: %w", node, err)
	}
	return in, nil
}

// run reads a watch's events until it has seen the last change.
func (w *sightings) run(ctx context.Context, in watch.Interface) error {
	for {
		select {
		case e, ok := <-in.ResultChan():
			now := time.Now()
			if !ok {
				return fmt.Errorf("the watch on %s ended", w.node)
			}
			m, ok := e.Object.(*corev1.ConfigMap)
			if !ok {
				return fmt.Errorf("the watch on %s: %s: %v", w.node, e.Type, e.Object)
			}
			n, err := strconv.Atoi(m.Data["n"])
			if err != nil {
				return err
			}
			w.saw(n, now)
		case <-w.last:
			return nil
		case <-ctx.Done():
			return fmt.Errorf("the watch on %s has not shown the last change: %w", w.node, ctx.Err())
		}
	}
}

func reportSpread(s *harness.Space, from string, seen []*sightings, sent, acked []time.Time) {
	line := func(what string, at func(i int) time.Time) {
		ds := make([]time.Duration, len(sent))
		for i := range sent {
			ds[i] = max(0, at(i).Sub(sent[i]))
		}
		s.Printf("%-34s median %9s   p99 %9s   (%d changes)", what, harness.Millis(harness.Median(ds)), harness.Millis(harness.Quantile(ds, 0.99)), len(ds))
	}
	line("sent to "+from+", acknowledged", func(i int) time.Time { return acked[i] })
	for _, w := range seen {
		line("sent to "+from+", watched on "+w.node, func(i int) time.Time { return w.at[i] })
	}
	line("sent to "+from+", watched everywhere", func(i int) time.Time {
		var last time.Time
		for _, w := range seen {
			if w.at[i].After(last) {
				last = w.at[i]
			}
		}
		return last
	})
}
