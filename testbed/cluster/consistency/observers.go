package consistency

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"

	"github.com/mootkube/moot/testbed/harness"
	"github.com/mootkube/moot/testbed/history"
)

// Kinds of objects that observers work on. The kind is the prefix of the object's name. Each kind
// switches to new objects periodically, so that each object gets a few hundred calls.
const (
	counterKind = "counter" // incremented by all, each client through its node
	movingKind  = "moving"  // incremented by one client, each call through another node
	nameKind    = "name"    // created and deleted by all
	leaseKind   = "lease"   // client-go's leader election

	counterAge = 5 * time.Second
	nameAge    = 5 * time.Second
	leaseAge   = 30 * time.Second

	observeEvery = 100 * time.Millisecond
)

// observers are clients on all nodes. They record their calls, to check later whether a single etcd
// could have given the same responses.
type observers struct {
	*harness.Space
	power     *harness.Power
	seed      uint64
	apis      map[string]kubernetes.Interface
	record    recorder
	followers []*follower
}

// observe creates a namespace and idle clients.
func observe(ctx context.Context, b *harness.Bed, power *harness.Power, seed uint64) (*observers, error) {
	s, err := b.NewSpace(ctx, "observed", b.Nodes[0])
	if err != nil {
		return nil, err
	}
	o := &observers{Space: s, power: power, seed: seed, apis: map[string]kubernetes.Interface{}, record: recorder{began: time.Now()}}
	for _, node := range b.Nodes {
		if o.apis[node], err = b.Connect(node, harness.SendOnce); err != nil {
			return nil, fmt.Errorf("connect to %s: %w", node, err)
		}
	}
	for i := range o.size() {
		o.followers = append(o.followers, &follower{client: o.client("watch", i), moves: i%2 == 1})
	}
	_, err = b.SameDigest(ctx, b.Nodes) // all have the namespace
	return o, err
}

// size returns the number of clients of each kind: one per node, but at least three.
func (o *observers) size() int { return max(len(o.Nodes), 3) }

// run runs all clients until stop.
func (o *observers) run(stop, ctx context.Context) error {
	var g errgroup.Group
	for i := range o.size() {
		counter, mover, namer, leader := o.client(counterKind, i), o.client(movingKind, i), o.client(nameKind, i), o.client(leaseKind, i)
		for _, work := range []func(now time.Duration){
			func(now time.Duration) {
				counter.increment(ctx, fmt.Sprintf("%s-%d", counterKind, now/counterAge), counter.preferredNode)
			},
			func(now time.Duration) {
				mover.increment(ctx, fmt.Sprintf("%s-%d-%d", movingKind, i, now/counterAge), mover.anywhere)
			},
			func(now time.Duration) { namer.claim(ctx, fmt.Sprintf("%s-%d", nameKind, now/nameAge)) },
		} {
			g.Go(func() error { o.repeat(stop, work); return nil })
		}
		g.Go(func() error { return leader.elect(stop) })
		g.Go(func() error { o.followers[i].follow(stop, ""); return nil })
	}
	return g.Wait()
}

// repeat calls do until stop, at the same moments for all clients.
func (o *observers) repeat(stop context.Context, do func(now time.Duration)) {
	for {
		now := time.Since(o.record.began)
		select {
		case <-time.After(now.Truncate(observeEvery) + observeEvery - now):
			do(time.Since(o.record.began))
		case <-stop.Done():
			return
		}
	}
}

// client is one of the observers. It makes one call after the other.
type client struct {
	*observers
	id     int
	kind   string
	rnd    *rand.Rand
	writes int
}

func (o *observers) client(kind string, i int) *client {
	return &client{observers: o, id: i, kind: kind, rnd: rand.New(rand.NewPCG(o.seed, uint64(i)))}
}

// up returns the nodes that are not known to be down, or all nodes if all are down.
func (o *observers) up() []string {
	if up := o.Others(o.power.Get()...); len(up) > 0 {
		return up
	}
	return o.Nodes
}

// preferredNode returns the client's node, or another node while that one is down.
func (c *client) preferredNode() string {
	up := c.up()
	if node := c.Nodes[c.id%len(c.Nodes)]; slices.Contains(up, node) {
		return node
	}
	return up[c.id%len(up)]
}

func (c *client) anywhere() string {
	up := c.up()
	return up[c.rnd.IntN(len(up))]
}

// increment reads a counter and writes the next number, if nobody else has.
func (c *client) increment(ctx context.Context, key string, via func() string) {
	switch read := c.get(ctx, via(), key); read.Outcome {
	case history.Rejected:
		c.create(ctx, via(), key)
	case history.OK:
		c.update(ctx, via(), read, numberOf(read.Value)+1)
	}
}

// claim creates a name if it is free. If it is taken, claim deletes it half of the time.
func (c *client) claim(ctx context.Context, key string) {
	taken := c.create(ctx, c.preferredNode(), key)
	if taken.Outcome == history.Rejected {
		taken = c.get(ctx, c.preferredNode(), key)
	}
	if taken.Outcome == history.OK && c.rnd.IntN(2) == 0 {
		c.delete(ctx, c.preferredNode(), taken)
	}
}

// valueField is the ConfigMap key that holds the value.
const valueField = "value"

// value returns a number with a suffix that makes it unique.
func (c *client) value(n int) string {
	c.writes++
	return fmt.Sprintf("%d by %s %d.%d", n, c.kind, c.id, c.writes)
}

func numberOf(value string) (n int) {
	_, _ = fmt.Sscan(value, &n)
	return n
}

func (c *client) get(ctx context.Context, node, key string) history.Call {
	call := history.Call{Client: c.id, Node: node, Key: key, Op: history.Get}
	return c.record.do(ctx, call, func(ctx context.Context) (metav1.Object, string, error) {
		m, err := c.apis[node].CoreV1().ConfigMaps(c.Name).Get(ctx, key, metav1.GetOptions{})
		if err != nil {
			return nil, "", err
		}
		return m, m.Data[valueField], nil
	})
}

// create writes the number 0.
func (c *client) create(ctx context.Context, node, key string) history.Call {
	call := history.Call{Client: c.id, Node: node, Key: key, Op: history.Create, Value: c.value(0)}
	return c.record.do(ctx, call, func(ctx context.Context) (metav1.Object, string, error) {
		m, err := c.apis[node].CoreV1().ConfigMaps(c.Name).Create(ctx, configMap(call), metav1.CreateOptions{})
		return m, "", err
	})
}

// update writes n, based on an earlier read.
func (c *client) update(ctx context.Context, node string, read history.Call, n int) {
	call := history.Call{Client: c.id, Node: node, Key: read.Key, Op: history.Update, Base: read.Version, Value: c.value(n)}
	c.record.do(ctx, call, func(ctx context.Context) (metav1.Object, string, error) {
		m, err := c.apis[node].CoreV1().ConfigMaps(c.Name).Update(ctx, configMap(call), metav1.UpdateOptions{})
		return m, "", err
	})
}

// delete deletes the object from an earlier read or create.
func (c *client) delete(ctx context.Context, node string, read history.Call) {
	call := history.Call{Client: c.id, Node: node, Key: read.Key, Op: history.Delete, Base: read.Version, Value: read.Value}
	c.record.do(ctx, call, func(ctx context.Context) (metav1.Object, string, error) {
		version := fmt.Sprint(call.Base)
		return nil, "", c.apis[node].CoreV1().ConfigMaps(c.Name).Delete(ctx, call.Key, metav1.DeleteOptions{
			Preconditions: &metav1.Preconditions{ResourceVersion: &version},
		})
	})
}

// configMap returns the object that a call writes.
func configMap(c history.Call) *corev1.ConfigMap {
	m := &corev1.ConfigMap{ObjectMeta: metav1.ObjectMeta{Name: c.Key}, Data: map[string]string{valueField: c.Value}}
	if c.Base > 0 {
		m.ResourceVersion = fmt.Sprint(c.Base)
	}
	return m
}
