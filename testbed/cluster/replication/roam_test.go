package replication

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/wait"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/cache"
	"k8s.io/client-go/tools/clientcmd"

	"github.com/mootkube/moot/testbed/harness"
)

// virtualAddress is one address that forwards to a changing node, like a virtual IP or a client's list of
// servers.
type virtualAddress struct {
	b    *harness.Bed
	mu   sync.Mutex
	node string
	open map[net.Conn]bool
}

// virtualConn is a connection that the virtual address closes when it moves.
type virtualConn struct {
	net.Conn
	virtualAddress *virtualAddress
}

// Close closes the connection and removes it from the virtual address.
func (c *virtualConn) Close() error {
	c.virtualAddress.mu.Lock()
	delete(c.virtualAddress.open, c)
	c.virtualAddress.mu.Unlock()
	return c.Conn.Close()
}

func (d *virtualAddress) dial(ctx context.Context, _, _ string) (net.Conn, error) {
	d.mu.Lock()
	node := d.node
	d.mu.Unlock()
	addr, err := d.b.Addr(node)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	raw, err := d.b.Dial(ctx, "", "tcp", net.JoinHostPort(addr.String(), "6443"))
	if err != nil {
		return nil, err
	}
	conn := &virtualConn{Conn: raw, virtualAddress: d}
	d.mu.Lock()
	d.open[conn] = true
	moved := d.node != node
	d.mu.Unlock()
	if moved {
		return nil, errors.Join(errors.New("the virtual address has moved"), conn.Close())
	}
	return conn, nil
}

// move switches the virtual address to another node and closes the open connections.
func (d *virtualAddress) move(node string) {
	d.mu.Lock()
	d.node = node
	var open []net.Conn
	for c := range d.open {
		open = append(open, c)
	}
	d.mu.Unlock()
	for _, c := range open {
		_ = c.Close()
	}
}

// client returns a client that connects through the virtual address, unaware of the node behind it.
func (d *virtualAddress) client() (kubernetes.Interface, error) {
	config, err := clientcmd.BuildConfigFromFlags("", d.b.File(d.b.Nodes[0], "/var/lib/moot/kubeconfig"))
	if err != nil {
		return nil, err
	}
	config.Host = "https://192.0.2.1:6443"
	config.ServerName = "kubernetes"
	config.NextProtos = []string{"http/1.1"}
	config.QPS = -1
	config.WarningHandler = rest.NoWarnings{}
	config.Dial = d.dial
	return kubernetes.NewForConfig(config)
}

// Roam repeatedly moves two clients from node to node while objects are written through all nodes,
// each object through one node. The first client is a client-go reflector. It must end with the
// latest state of every object and no deleted ones. The second reads on one node and updates on the
// next. That must always succeed, because nobody else writes its object.
func Roam(ctx context.Context, b *harness.Bed, moves int, seed uint64) error {
	s, err := b.NewSpace(ctx, "roam", b.Nodes[0])
	if err != nil {
		return err
	}
	d := &virtualAddress{b: b, node: b.Nodes[0], open: map[net.Conn]bool{}}
	client, err := d.client()
	if err != nil {
		return err
	}
	defer d.move(b.Nodes[0]) // closes what is open
	store := cache.NewStore(cache.MetaNamespaceKeyFunc)
	reflector := reflector(s, client, store)
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	writing, stop := context.WithCancel(ctx)
	defer stop()
	var reflecting sync.WaitGroup
	reflecting.Go(func() { reflector.RunWithContext(ctx) })
	defer reflecting.Wait()
	defer cancel()
	g, gctx := errgroup.WithContext(ctx)
	var writes atomic.Int64
	for i, node := range b.Nodes {
		rnd := rand.New(rand.NewPCG(seed, uint64(i)))
		g.Go(func() error { return roamWriter(writing, gctx, s, node, rnd, &writes) })
	}
	g.Go(func() error {
		defer stop()
		return roamMoves(gctx, s, d, client, moves, rand.New(rand.NewPCG(seed, 1<<32)))
	})
	if err := g.Wait(); err != nil {
		return err
	}
	if err := reflects(ctx, s, store); err != nil {
		return err
	}
	b.Printf("a reflector moved %d times between %d nodes under %d writes has the last state of every object", moves, len(b.Nodes), writes.Load())
	b.Printf("updates on one node of what was read on another: %d, none refused", moves)
	return s.End(ctx, b.Nodes[0])
}

// reflector lists and watches the namespace's ConfigMaps, with a backoff short enough for the
// frequent moves.
func reflector(s *harness.Space, c kubernetes.Interface, store cache.Store) *cache.Reflector {
	maps := c.CoreV1().ConfigMaps(s.Name)
	return cache.NewReflectorWithOptions(cache.ToListWatcherWithWatchListSemantics(&cache.ListWatch{
		ListWithContextFunc: func(ctx context.Context, o metav1.ListOptions) (runtime.Object, error) { return maps.List(ctx, o) },
		WatchFuncWithContext: func(ctx context.Context, o metav1.ListOptions) (watch.Interface, error) {
			return maps.Watch(ctx, o)
		},
	}, c), &corev1.ConfigMap{}, store, cache.ReflectorOptions{
		Backoff: &wait.Backoff{Duration: 10 * time.Millisecond, Cap: 50 * time.Millisecond, Steps: 5, Factor: 1.5},
	})
}

// roamWriter updates, deletes and recreates the objects of one node.
func roamWriter(stop, ctx context.Context, s *harness.Space, node string, rnd *rand.Rand, writes *atomic.Int64) error {
	c, err := s.Client(node)
	if err != nil {
		return err
	}
	maps := c.CoreV1().ConfigMaps(s.Name)
	tick := time.NewTicker(20 * time.Millisecond)
	defer tick.Stop()
	there := map[string]bool{}
	for n := 0; ; n++ {
		name := fmt.Sprintf("%s-%d", node, rnd.IntN(8))
		switch {
		case !there[name]:
			_, err = maps.Create(ctx, &corev1.ConfigMap{
				ObjectMeta: metav1.ObjectMeta{Name: name}, Data: map[string]string{"n": strconv.Itoa(n)},
			}, metav1.CreateOptions{})
			there[name] = true
		case rnd.IntN(8) == 0:
			err = maps.Delete(ctx, name, metav1.DeleteOptions{})
			there[name] = false
		default:
			patch, _ := json.Marshal(map[string]any{"data": map[string]string{"n": strconv.Itoa(n)}})
			_, err = maps.Patch(ctx, name, types.MergePatchType, patch, metav1.PatchOptions{})
		}
		if err != nil && ctx.Err() == nil {
			// The request may still have been applied.
			if there[name], err = isThere(ctx, s, node, name); err != nil {
				return fmt.Errorf("write %s on %s: %w", name, node, err)
			}
		}
		writes.Add(1)
		select {
		case <-tick.C:
		case <-stop.Done():
			return nil
		case <-ctx.Done():
			return nil
		}
	}
}

// isThere reports whether an object exists.
func isThere(ctx context.Context, s *harness.Space, node, name string) (there bool, err error) {
	err = s.Eventually(ctx, "a look at "+name+" on "+node, func(ctx context.Context) error {
		data, err := s.Data(ctx, node, name)
		there = data != nil
		return err
	})
	return there, err
}

// roamMoves moves the virtual address. After each move it tries an update based on a read from before the
// move.
func roamMoves(ctx context.Context, s *harness.Space, d *virtualAddress, c kubernetes.Interface, moves int, rnd *rand.Rand) error {
	maps := c.CoreV1().ConfigMaps(s.Name)
	if err := s.Config(ctx, d.node, "read-here", map[string]string{"n": "0"}); err != nil {
		return err
	}
	for _, node := range s.Nodes {
		if err := s.Eventually(ctx, "the object on "+node, func(ctx context.Context) error {
			if got, err := s.Data(ctx, node, "read-here"); err != nil || got == nil {
				return fmt.Errorf("%v, %w", got, err)
			}
			return nil
		}); err != nil {
			return err
		}
	}
	tick := time.NewTicker(100 * time.Millisecond)
	defer tick.Stop()
	for i := range moves {
		var read *corev1.ConfigMap
		if err := s.Every(ctx, 5*time.Millisecond, "read through the virtual address", func(ctx context.Context) error {
			var err error
			read, err = maps.Get(ctx, "read-here", metav1.GetOptions{})
			return err
		}); err != nil {
			return err
		}
		others := s.Others(d.node)
		d.move(others[rnd.IntN(len(others))])
		read.Data["n"] = strconv.Itoa(i)
		var refused error
		broken := false // the move closed the connection, so the update may have been applied
		if err := s.Every(ctx, 5*time.Millisecond, "an update", func(ctx context.Context) error {
			_, err := maps.Update(ctx, read, metav1.UpdateOptions{})
			if apierrors.IsConflict(err) {
				if !broken {
					refused = err
				}
				return nil
			}
			broken = broken || err != nil
			return err
		}); err != nil || refused != nil {
			return fmt.Errorf("move %d: update what was read through another node: %w", i, errors.Join(err, refused))
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

// reflects waits until the store matches every node.
func reflects(ctx context.Context, s *harness.Space, store cache.Store) error {
	if _, err := s.SameDigest(ctx, s.Nodes); err != nil {
		return err
	}
	return s.Eventually(ctx, "the reflector has the same objects as the nodes", func(ctx context.Context) error {
		for _, node := range s.Nodes {
			c, err := s.Client(node)
			if err != nil {
				return err
			}
			all, err := c.CoreV1().ConfigMaps(s.Name).List(ctx, metav1.ListOptions{})
			if err != nil {
				return err
			}
			for _, want := range all.Items {
				got, ok, err := store.GetByKey(s.Name + "/" + want.Name)
				if err != nil || !ok {
					return fmt.Errorf("%s of %s is not cached, %w", want.Name, node, err)
				}
				if have := got.(*corev1.ConfigMap); have.UID != want.UID || have.Data["n"] != want.Data["n"] {
					return fmt.Errorf("%s is cached with %q, %s has %q", want.Name, have.Data["n"], node, want.Data["n"])
				}
			}
			if cached := len(store.ListKeys()); cached != len(all.Items) {
				return fmt.Errorf("%d objects are cached, %s has %d", cached, node, len(all.Items))
			}
		}
		return nil
	})
}
