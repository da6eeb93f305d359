package consistency

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/mootkube/moot/testbed/harness"
	"github.com/mootkube/moot/testbed/history"
)

const (
	sameNames = 500 // created by two clients each

	// Each of the clients counts to this, with a list after every tenth write and a
	// get after the others.
	turnClients = 8
	turns       = 1400
)

// Together runs concurrent clients through different nodes of a healthy cluster. It checks that the
// responses are consistent with a single etcd behind several API servers. It ends with pairs of
// concurrent Helm upgrades.
func Together(ctx context.Context, b *harness.Bed, upgrades int, seed uint64) error {
	if _, err := os.Stat(filepath.Join(b.Options.Bin, "helm")); err != nil && upgrades > 0 {
		return fmt.Errorf("make accept-together builds helm: %w", err)
	}
	o, err := observe(ctx, b, &harness.Power{}, seed)
	if err != nil {
		return err
	}
	var errs []error
	for _, part := range []func(context.Context) error{
		o.calls, o.quotas, o.evictions,
		func(ctx context.Context) error { return o.upgrades(ctx, upgrades) },
	} {
		began := time.Now()
		errs = append(errs, part(ctx))
		b.Printf("  (%s)", harness.Seconds(time.Since(began)))
	}
	return errors.Join(append(errs, o.End(ctx, b.Nodes[0]))...)
}

// atOnce calls do several times concurrently.
func atOnce(times int, do func(i int)) {
	start := make(chan struct{})
	var all sync.WaitGroup
	for i := range times {
		all.Go(func() {
			<-start
			do(i)
		})
	}
	close(start)
	all.Wait()
}

// node returns the i-th node, wrapping around.
func (o *observers) node(i int) string { return o.Nodes[i%len(o.Nodes)] }

// calls makes clients create the same names and take turns reading and writing, and checks the
// responses.
func (o *observers) calls(ctx context.Context) error {
	pair := []*client{o.client(nameKind, 0), o.client(nameKind, 1)}
	for n := range sameNames {
		atOnce(len(pair), func(i int) { pair[i].create(ctx, o.node(n+i), fmt.Sprintf("%s-%d", nameKind, n)) })
	}
	atOnce(turnClients, func(i int) { o.client(movingKind, i).takeTurns(ctx) })
	o.Printf("%d names created by two clients at once, and %d writes through another node than the reads just before and after:", sameNames, turnClients*turns)
	last, err := o.readAll(ctx)
	if err != nil {
		return err
	}
	bad := 0
	for _, kind := range []string{nameKind, movingKind} {
		n, err := o.checkKind(kind, last)
		if err != nil {
			return err
		}
		bad += n
	}
	if bad > 0 {
		return fmt.Errorf("%w: %d findings", errInconsistent, bad)
	}
	return nil
}

// takeTurns increments the client's private counters, each call through the next node.
func (c *client) takeTurns(ctx context.Context) {
	calls := c.id
	next := func() string {
		calls++
		return c.node(calls)
	}
	for n := range turns {
		key := fmt.Sprintf("%s-%d-%d", movingKind, c.id, n/100)
		c.increment(ctx, key, next)
		if n%10 == 9 {
			c.list(ctx, next(), key)
		}
	}
}

// list reads an object by a list, which the API server answers from its cache.
func (c *client) list(ctx context.Context, node, key string) {
	call := history.Call{Client: c.id, Node: node, Key: key, Op: history.Get}
	c.record.do(ctx, call, func(ctx context.Context) (metav1.Object, string, error) {
		all, err := c.apis[node].CoreV1().ConfigMaps(c.Name).List(ctx, metav1.ListOptions{FieldSelector: "metadata.name=" + key})
		if err != nil {
			return nil, "", err
		}
		if len(all.Items) == 0 {
			return nil, "", apierrors.NewNotFound(corev1.Resource("configmaps"), key)
		}
		return &all.Items[0], all.Items[0].Data[valueField], nil
	})
}
