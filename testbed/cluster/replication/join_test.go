package replication

import (
	"bytes"
	"context"
	"encoding/base64"
	"fmt"
	"math"
	"math/rand/v2"
	"time"

	"golang.org/x/sync/errgroup"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/mootkube/moot/testbed/harness"
)

const (
	joinWriters = 16
	joinPage    = 1000 // objects per list response
	memoryLooks = 12   // samples of a daemon's memory without a new minimum
)

// Join writes objects through the first node. Then, in each round, the last node leaves and rejoins
// as a new machine. Join measures the time to copy the cluster's state and the time until the node
// is ready, and counts the objects through the new node's API.
func Join(ctx context.Context, b *harness.Bed, objects, size, rounds int) error {
	via, joiner := b.Nodes[0], b.Nodes[len(b.Nodes)-1]
	s, err := b.NewSpace(ctx, "join", via)
	if err != nil {
		return err
	}
	began := time.Now()
	if err := fill(ctx, s, via, objects, size); err != nil {
		return err
	}
	b.Printf("%d objects of %d bytes were written through %s in %s", objects, size, via, harness.Seconds(time.Since(began)))
	var copied, all []time.Duration
	for range rounds {
		if _, err := b.On(ctx, joiner, nil, "moot", "leave"); err != nil {
			return err
		}
		if err := b.Wipe(ctx, joiner); err != nil {
			return err
		}
		began = time.Now()
		if err := b.Start(ctx, joiner); err != nil {
			return err
		}
		all = append(all, time.Since(began))
		took, err := partTook(ctx, b, joiner, "membership")
		if err != nil {
			return err
		}
		copied = append(copied, took)
		if err := b.WaitConverged(ctx); err != nil {
			return err
		}
		n, err := count(ctx, s, joiner)
		if err != nil {
			return err
		}
		if n != objects {
			return fmt.Errorf("%s has %d of %d objects", joiner, n, objects)
		}
	}
	b.Printf("join with %d objects of %d bytes: the state is there after median %s of %d (%s), the node ready after %s (%s)",
		objects, size, harness.Seconds(harness.Median(copied)), rounds, harness.Durations(copied), harness.Seconds(harness.Median(all)), harness.Durations(all))
	for _, node := range b.Nodes {
		n, err := settledMemory(ctx, b, node)
		if err != nil {
			return err
		}
		b.Printf("%s: the daemon stores %d objects of %d bytes in %d MB of anonymous memory", node, objects, size, n>>20)
	}
	return nil // the namespace is removed with the cluster; deleting it would take minutes
}

// settledMemory returns the anonymous memory of a node's daemon, in bytes, once it has stopped
// falling.
func settledMemory(ctx context.Context, b *harness.Bed, node string) (int64, error) {
	lowest, looks := int64(math.MaxInt64), 0
	err := b.Every(ctx, 5*time.Second, "memory of "+node+" settles", func(ctx context.Context) error {
		out, err := b.On(ctx, node, nil, "sh", "-c", "grep RssAnon /proc/$(pgrep -o -x moot)/status")
		if err != nil {
			return err
		}
		var kb int64
		if _, err := fmt.Sscanf(out, "RssAnon: %d kB", &kb); err != nil {
			return fmt.Errorf("read memory of %s: %q: %w", node, out, err)
		}
		if looks++; kb<<10 < lowest-lowest/50 {
			lowest, looks = kb<<10, 0
		}
		if looks < memoryLooks {
			return fmt.Errorf("it was %d MB %d times", lowest>>20, looks+1)
		}
		return nil
	})
	return lowest, err
}

// fill creates the objects concurrently.
func fill(ctx context.Context, s *harness.Space, via string, objects, size int) error {
	g, ctx := errgroup.WithContext(ctx)
	for w := range joinWriters {
		g.Go(func() error {
			rnd := rand.New(rand.NewPCG(1, uint64(w)))
			for i := w; i < objects; i += joinWriters {
				if err := s.Config(ctx, via, fmt.Sprintf("object-%d", i), filler(rnd, size)); err != nil {
					return err
				}
			}
			return nil
		})
	}
	return g.Wait()
}

// filler returns about size bytes of data: half random text, half repetitive.
func filler(rnd *rand.Rand, size int) map[string]string {
	random := make([]byte, size*3/8)
	for i := range random {
		random[i] = byte(rnd.Uint32())
	}
	plain := bytes.Repeat([]byte("listen 0.0.0.0:8080; upstream backend; "), 1+size/2/39)
	return map[string]string{"random": base64.StdEncoding.EncodeToString(random), "plain": string(plain[:size/2])}
}

// count counts the objects on a node.
func count(ctx context.Context, s *harness.Space, via string) (int, error) {
	c, err := s.Client(via)
	if err != nil {
		return 0, err
	}
	n, next := 0, ""
	for {
		page, err := c.CoreV1().ConfigMaps(s.Name).List(ctx, metav1.ListOptions{Limit: joinPage, Continue: next})
		if err != nil {
			return n, fmt.Errorf("list on %s: %w", via, err)
		}
		for _, m := range page.Items {
			if m.Name != "kube-root-ca.crt" { // every namespace has it
				n++
			}
		}
		if next = page.Continue; next == "" {
			return n, nil
		}
	}
}

// partTook returns how long a component of a node's daemon took to become ready.
func partTook(ctx context.Context, b *harness.Bed, node, part string) (time.Duration, error) {
	m, err := b.Membership(ctx, node)
	if err != nil {
		return 0, err
	}
	for _, p := range m.Parts {
		if p.Name == part {
			return time.Duration(p.Seconds * float64(time.Second)), nil
		}
	}
	return 0, fmt.Errorf("%s does not say how long %s took", node, part)
}
