package ports

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/apimachinery/pkg/types"
	coreinformers "k8s.io/client-go/informers/core/v1"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/tools/cache"

	"github.com/mootkube/moot/gossip/wake"
	"github.com/mootkube/moot/sched/kube"
	"github.com/mootkube/moot/sched/loadbalancer"
)

const (
	settle = 20 * time.Millisecond // changes within this time are batched
	retry  = 5 * time.Second       // delay if a wanted port is in use or the Node could not be written
)

// Config configures a [Reserver].
type Config struct {
	Mode     Mode
	NodeName string
	NodeIPs  []netip.Addr
	// Never lists ports that must not be reserved, because this daemon may open them later.
	Never      []loadbalancer.Port
	Kubeconfig string // of a client that reads Nodes, Services and pods, and writes this Node
	Log        *slog.Logger
}

// Reserver reserves ports of this node.
type Reserver struct {
	cfg    Config
	client kubernetes.Interface
	start  time.Time // boot time of the machine
	change wake.Signal
}

// New returns a Reserver. It starts nothing.
func New(cfg Config) (*Reserver, error) {
	client, err := kube.Client(cfg.Kubeconfig)
	if err != nil {
		return nil, err
	}
	start, err := bootTime(time.Now())
	return newReserver(cfg, client, start), err
}

func newReserver(cfg Config, client kubernetes.Interface, start time.Time) *Reserver {
	return &Reserver{cfg: cfg, client: client, start: start, change: wake.New()}
}

// Run reserves ports until ctx ends, and then returns nil. In mode [None] it only removes the
// Node's annotation.
func (r *Reserver) Run(ctx context.Context) error {
	t := &table{
		addrs: r.cfg.NodeIPs, never: r.cfg.Never, start: r.start,
		reservations: map[loadbalancer.Port]reservation{}, used: map[loadbalancer.Port]time.Time{},
	}
	defer t.close()

	which := fields.Everything() // the address pools of all nodes determine which Services need no ports
	if r.cfg.Mode == None {
		which = fields.OneTermEqualSelector("metadata.name", r.cfg.NodeName)
	}
	nodes := coreinformers.NewFilteredNodeInformer(r.client, 0, nil, selecting(which))
	services := coreinformers.NewFilteredServiceInformer(r.client, "", 0, nil, selecting(loadbalancer.Selector()))
	pods := coreinformers.NewFilteredPodInformer(r.client, "", 0, nil, selecting(fields.AndSelectors(
		fields.OneTermEqualSelector("spec.nodeName", r.cfg.NodeName),
		fields.OneTermNotEqualSelector("status.phase", string(corev1.PodSucceeded)),
		fields.OneTermNotEqualSelector("status.phase", string(corev1.PodFailed)))))
	var running sync.WaitGroup
	defer running.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	if err := r.watch(ctx, &running, nodes, trimNode); err != nil {
		return err
	}
	if r.cfg.Mode != None {
		if err := errors.Join(r.watch(ctx, &running, services, loadbalancer.Trim), r.watch(ctx, &running, pods, trimPod)); err != nil {
			return err
		}
	}
	r.loop(ctx, func() bool {
		list := kube.List[*corev1.Node](nodes)
		i := slices.IndexFunc(list, func(n *corev1.Node) bool { return n.Name == r.cfg.NodeName })
		if i < 0 {
			return true // the informer fires when the kubelet registers the Node
		}
		node := list[i]
		if r.cfg.Mode == None {
			return r.publish(ctx, node, nil)
		}
		want := wanted(loadbalancer.PoolOf(list...), kube.List[*corev1.Service](services), kube.List[*corev1.Pod](pods))
		have := t.sync(time.Now(), want, node.Annotations[loadbalancer.Annotation])
		text := loadbalancer.FormatPorts(have)
		return r.publish(ctx, node, &text) && len(have) == len(want)
	})
	return nil
}

// watch starts the informer and returns when it has synced or ctx ends.
func (r *Reserver) watch(ctx context.Context, running *sync.WaitGroup, informer cache.SharedIndexInformer, trim cache.TransformFunc) error {
	handle, err := informer.AddEventHandler(kube.OnChange(r.poke))
	if err = errors.Join(err, informer.SetTransform(trim)); err != nil {
		return fmt.Errorf("watch objects for port reservations: %w", err)
	}
	running.Go(func() { informer.RunWithContext(ctx) })
	cache.WaitForCacheSync(ctx.Done(), handle.HasSynced)
	return nil
}

func selecting(selector fields.Selector) func(*metav1.ListOptions) {
	return func(o *metav1.ListOptions) { o.FieldSelector = selector.String() }
}

// loop calls look after each change, and again after a delay if it returns false.
func (r *Reserver) loop(ctx context.Context, look func() bool) {
	for ctx.Err() == nil {
		var again <-chan time.Time
		if !look() {
			again = time.After(retry)
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(settle):
		}
		select {
		case <-ctx.Done():
			return
		case <-r.change:
		case <-again:
		}
	}
}

func (r *Reserver) poke() {
	r.change.Fire()
}

// publish sets the Node's annotation to text, or removes it if text is nil. It reports whether that
// succeeded.
func (r *Reserver) publish(ctx context.Context, node *corev1.Node, text *string) bool {
	now, has := node.Annotations[loadbalancer.Annotation]
	if has == (text != nil) && (!has || now == *text) {
		return true
	}
	value := "null"
	if text != nil {
		value = fmt.Sprintf("%q", *text)
	}
	patch := fmt.Appendf(nil, `{"metadata":{"uid":%q,"annotations":{%q:%s}}}`, node.UID, loadbalancer.Annotation, value)
	ctx, cancel := context.WithTimeout(ctx, retry)
	defer cancel()
	_, err := r.client.CoreV1().Nodes().Patch(ctx, node.Name, types.MergePatchType, patch, metav1.PatchOptions{})
	if err != nil && !errors.Is(ctx.Err(), context.Canceled) {
		r.cfg.Log.Warn("cannot publish the ports reserved for LoadBalancer Services, retrying", "ports", value, "err", err)
	}
	return err == nil
}

// trimNode keeps only the Node fields that this package reads.
func trimNode(obj any) (any, error) {
	if n, ok := obj.(*corev1.Node); ok {
		out := &corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: n.Name, UID: n.UID, ResourceVersion: n.ResourceVersion, Annotations: map[string]string{}}}
		for _, key := range []string{loadbalancer.Annotation, loadbalancer.PoolAnnotation} {
			if value, has := n.Annotations[key]; has {
				out.Annotations[key] = value
			}
		}
		return out, nil
	}
	return obj, nil
}

// trimPod keeps only the pod fields that [wanted] reads.
func trimPod(obj any) (any, error) {
	p, ok := obj.(*corev1.Pod)
	if !ok {
		return obj, nil
	}
	out := &corev1.Pod{
		ObjectMeta: metav1.ObjectMeta{Name: p.Name, Namespace: p.Namespace, UID: p.UID, ResourceVersion: p.ResourceVersion, Labels: p.Labels},
		Spec:       corev1.PodSpec{HostNetwork: p.Spec.HostNetwork},
	}
	for _, list := range [][]corev1.Container{p.Spec.InitContainers, p.Spec.Containers} {
		for _, c := range list {
			out.Spec.Containers = append(out.Spec.Containers, corev1.Container{Ports: c.Ports})
		}
	}
	return out, nil
}

// bootTime returns when the kernel started.
func bootTime(now time.Time) (time.Time, error) {
	var info unix.Sysinfo_t
	if err := unix.Sysinfo(&info); err != nil {
		return time.Time{}, fmt.Errorf("read the machine's uptime: %w", err)
	}
	return now.Add(-time.Duration(info.Uptime) * time.Second), nil
}
