package harness

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"
)

const (
	ChaosShared = 8   // objects that all writers change, each its own field
	chaosChunk  = 100 // fields in an object of one writer
)

// Power tracks which nodes are down, so that writers do not spend most of their time waiting for
// them. It is updated after a node goes down, so requests in flight are interrupted.
type Power struct {
	mu   sync.Mutex
	down []string
	ever bool // whether any node has been down
}

func (p *Power) Set(down []string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.down = slices.Clone(down)
	p.ever = p.ever || len(down) > 0
}

func (p *Power) Get() []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.down
}

// EverDown reports whether any node has been down since the start.
func (p *Power) EverDown() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.ever
}

// Writer writes sequentially, each time through a random node.
type Writer struct {
	*Space
	Log    *Ledger
	Power  *Power
	Name   string
	Rand   *rand.Rand
	Failed *atomic.Int64
}

func (w *Writer) Run(stop, ctx context.Context, interval time.Duration) error {
	tick := time.NewTicker(interval)
	defer tick.Stop()
	counter := 0
	for n := 0; ; n++ {
		up := w.Others(w.Power.Get()...)
		node := up[w.Rand.IntN(len(up))]
		one, cancel := context.WithTimeout(ctx, 5*time.Second)
		if n%2 == 0 {
			w.own(one, node, n/2)
		} else {
			counter++
			w.shared(one, node, counter)
		}
		cancel()
		select {
		case <-tick.C:
		case <-stop.Done():
			return nil
		case <-ctx.Done():
			return nil
		}
	}
}

// own writes a field of the writer's private object. Each field is written only once.
func (w *Writer) own(ctx context.Context, node string, n int) {
	object, field, value := fmt.Sprintf("%s-%d", w.Name, n/chaosChunk), fmt.Sprintf("f%d", n), fmt.Sprintf("%s-%d-by-%s", w.Name, n, node)
	data := map[string]string{field: value}
	err := w.Patch(ctx, node, object, data)
	if Missing(err) {
		// The object is missing or not replicated yet. Creating it twice is a conflict, which must
		// then be listed.
		err = w.Config(ctx, node, object, data)
	}
	if err != nil {
		w.Failed.Add(1)
		return
	}
	w.Log.Field(object, field, value)
}

// shared increments this writer's field in a shared object.
func (w *Writer) shared(ctx context.Context, node string, n int) {
	object := fmt.Sprintf("shared-%d", n%ChaosShared)
	if err := w.Patch(ctx, node, object, map[string]string{w.Name: strconv.Itoa(n)}); err != nil {
		w.Failed.Add(1)
		return
	}
	w.Log.counter(object, w.Name, n)
}
