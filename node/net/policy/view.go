package policy

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	"k8s.io/apimachinery/pkg/api/equality"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/informers"
	corelisters "k8s.io/client-go/listers/core/v1"
	discoverylisters "k8s.io/client-go/listers/discovery/v1"
	"k8s.io/client-go/tools/cache"

	"github.com/mootkube/moot/ebpf"
	"github.com/mootkube/moot/sched/loadbalancer"
)

// attachment is where a pod of this node is connected.
type attachment struct {
	device    int // interface index of the host end of its veth pair
	addresses []netip.Addr
}

// view holds the cluster state that the agent needs, other than the policies.
type view struct {
	node       string
	pods       corelisters.PodLister
	namespaces corelisters.NamespaceLister
	names      discoverylisters.EndpointSliceLister // of the cluster's DNS and API
	nodes      corelisters.NodeLister
	stop       func()

	// Kernel lookups: an interface by its name, and the interface of the route to a pod.
	device func(string) (int, bool)
	route  func([]netip.Addr) (int, bool)
}

// newView starts the informers and returns when they have synced.
func (a *Agent) newView(ctx context.Context) (*view, error) {
	ctx, cancel := context.WithCancel(ctx)
	all := informers.NewSharedInformerFactoryWithOptions(a.client, 0, informers.WithTransform(trim))
	names := informers.NewSharedInformerFactoryWithOptions(a.client, 0, informers.WithTransform(trim),
		informers.WithTweakListOptions(func(o *metav1.ListOptions) {
			o.LabelSelector = discoveryv1.LabelServiceName + " in (kube-dns,kubernetes)"
		}))
	pods, namespaces, served := all.Core().V1().Pods(), all.Core().V1().Namespaces(), names.Discovery().V1().EndpointSlices()
	stop := func() {
		cancel()
		all.Shutdown()
		names.Shutdown()
	}
	_, err := pods.Informer().AddEventHandler(cache.ResourceEventHandlerFuncs{
		AddFunc: func(any) { a.wake() }, DeleteFunc: func(any) { a.wake() },
		UpdateFunc: func(before, after any) {
			if !same(before, after) {
				a.wake()
			}
		},
	})
	nodes := all.Core().V1().Nodes()
	err = errors.Join(err, a.wakeBy(namespaces.Informer()), a.wakeBy(served.Informer()), a.wakeBy(nodes.Informer()))
	if err != nil {
		stop()
		return nil, fmt.Errorf("watch pods: %w", err)
	}
	all.Start(ctx.Done())
	names.Start(ctx.Done())
	if !cache.WaitForCacheSync(ctx.Done(), pods.Informer().HasSynced, namespaces.Informer().HasSynced, served.Informer().HasSynced, nodes.Informer().HasSynced) {
		stop()
		return nil, ctx.Err()
	}
	return &view{node: a.cfg.NodeName, pods: pods.Lister(), namespaces: namespaces.Lister(), names: served.Lister(), nodes: nodes.Lister(), stop: stop, device: deviceOf, route: routeTo}, nil
}

// configHash has the UID that the container runtime knows a static pod by.
const configHash = "kubernetes.io/config.hash"

// trim keeps only the fields that policies depend on, because there may be thousands of pods.
func trim(obj any) (any, error) {
	if n, is := obj.(*corev1.Node); is {
		n.Status = corev1.NodeStatus{Addresses: n.Status.Addresses}
	}
	p, is := obj.(*corev1.Pod)
	if !is {
		return trimManagedFields(obj)
	}
	slim := &corev1.Pod{ObjectMeta: metav1.ObjectMeta{Namespace: p.Namespace, Name: p.Name, UID: p.UID, ResourceVersion: p.ResourceVersion, Labels: p.Labels}}
	if hash := p.Annotations[configHash]; hash != "" {
		slim.Annotations = map[string]string{configHash: hash}
	}
	slim.Spec.NodeName, slim.Spec.HostNetwork = p.Spec.NodeName, p.Spec.HostNetwork
	for _, containers := range [][]corev1.Container{p.Spec.InitContainers, p.Spec.Containers} {
		for _, c := range containers {
			for _, port := range c.Ports {
				if port.Name != "" {
					slim.Spec.Containers = append(slim.Spec.Containers, corev1.Container{Ports: []corev1.ContainerPort{port}})
				}
			}
		}
	}
	slim.Status.Phase, slim.Status.PodIPs = p.Status.Phase, p.Status.PodIPs
	return slim, nil
}

func trimManagedFields(obj any) (any, error) {
	if o, ok := obj.(metav1.Object); ok {
		o.SetManagedFields(nil)
	}
	return obj, nil
}

// same reports whether policies treat both pods alike.
func same(before, after any) bool {
	a, isA := before.(*corev1.Pod)
	b, isB := after.(*corev1.Pod)
	return isA && isB && a.UID == b.UID && a.Status.Phase == b.Status.Phase && a.Spec.NodeName == b.Spec.NodeName &&
		equality.Semantic.DeepEqual(a.Labels, b.Labels) && equality.Semantic.DeepEqual(a.Status.PodIPs, b.Status.PodIPs)
}

// read returns the cluster without its policies. It adds this node's pods to local, including the
// waiting ones, and removes those that are gone.
func (v *view) read(local map[types.UID]attachment, waiting []request) (cluster, error) {
	c := cluster{namespaces: map[string]labels.Set{}}
	namespaces, err := v.namespaces.List(labels.Everything())
	if err != nil {
		return c, fmt.Errorf("list namespaces: %w", err)
	}
	for _, n := range namespaces {
		c.namespaces[n.Name] = n.Labels
	}
	pods, err := v.pods.List(labels.Everything())
	if err != nil {
		return c, fmt.Errorf("list pods: %w", err)
	}
	pods = slices.DeleteFunc(slices.Clone(pods), func(p *corev1.Pod) bool {
		return p.Spec.HostNetwork || p.Status.Phase == corev1.PodSucceeded || p.Status.Phase == corev1.PodFailed
	})
	isNew := v.attach(pods, local, waiting)
	kinds := map[string]*kind{}
	for _, p := range pods {
		of := pod{kind: kindOf(p, kinds), addresses: addressesOf(p)}
		if p.Spec.NodeName == v.node { // its address in the API may predate a reboot
			at := local[p.UID]
			of.device, of.addresses, of.isNew = at.device, at.addresses, isNew[p.UID]
		}
		c.pods = append(c.pods, of)
	}
	served, err := v.names.List(labels.Everything())
	if err != nil {
		return c, fmt.Errorf("list the endpoints of DNS and the API: %w", err)
	}
	nodes, err := v.nodes.List(labels.Everything())
	if err != nil {
		return c, fmt.Errorf("list nodes: %w", err)
	}
	for _, n := range nodes {
		c.nodes = append(c.nodes, nodeOf(n))
	}
	c.daemons = daemonsOf(served, c.nodes)
	return c, nil
}

func nodeOf(n *corev1.Node) node {
	out := node{own: loadbalancer.NodeAddresses(n)}
	for _, text := range n.Spec.PodCIDRs {
		if cidr, err := netip.ParsePrefix(text); err == nil {
			out.gateways = append(out.gateways, cidr.Masked().Addr().Next())
		}
	}
	return out
}

// attach records in local where each pod of this node is connected, and returns the new pods. An
// interface belongs to the last pod that requested it.
func (v *view) attach(pods []*corev1.Pod, local map[types.UID]attachment, waiting []request) map[types.UID]bool {
	isNew, taken, here := map[types.UID]bool{}, map[int]bool{}, map[types.UID]bool{}
	for _, p := range pods {
		if p.Spec.NodeName != v.node {
			continue
		}
		here[p.UID] = true
		for _, q := range waiting {
			if !q.isOf(p) {
				continue
			}
			if device, is := v.device(q.pod.Interface); is { // otherwise the plugin has given up
				local[p.UID] = attachment{device, q.pod.Addresses}
				isNew[p.UID], taken[device] = true, true
			}
		}
	}
	for id, at := range local {
		if !here[id] || taken[at.device] && !isNew[id] {
			delete(local, id)
		} else {
			taken[at.device] = true
		}
	}
	for _, p := range pods {
		if _, known := local[p.UID]; !here[p.UID] || known {
			continue
		}
		if device, found := v.route(addressesOf(p)); found && !taken[device] { // connected before this process started
			local[p.UID], taken[device] = attachment{device, addressesOf(p)}, true
		}
	}
	return isNew
}

// isOf reports whether the request is for this pod. Container runtimes know a static pod by another
// UID, and some pass none.
func (q request) isOf(p *corev1.Pod) bool {
	return q.pod.Namespace == p.Namespace && q.pod.Name == p.Name && slices.Contains([]string{"", string(p.UID), p.Annotations[configHash]}, q.pod.UID)
}

func kindOf(p *corev1.Pod, kinds map[string]*kind) *kind {
	k := &kind{namespace: p.Namespace, labels: p.Labels}
	for _, c := range p.Spec.Containers {
		for _, port := range c.Ports {
			protocol := ebpf.TCP
			if port.Protocol != "" {
				protocol = protocolOf(port.Protocol)
			}
			k.ports = append(k.ports, namedPort{port.Name, protocol, uint16(port.ContainerPort)})
		}
	}
	text := fmt.Sprint(k.namespace, " ", k.labels, k.ports)
	if kinds[text] == nil {
		kinds[text] = k
	}
	return kinds[text]
}

func addressesOf(p *corev1.Pod) []netip.Addr {
	var out []netip.Addr
	for _, ip := range p.Status.PodIPs {
		if addr, err := netip.ParseAddr(ip.IP); err == nil {
			out = append(out, addr.Unmap())
		}
	}
	return out
}

func deviceOf(name string) (index int, is bool) {
	device, err := netlink.LinkByName(name)
	if err != nil {
		return 0, false
	}
	return device.Attrs().Index, true
}

// routeTo returns the interface through which a pod of this node is reached.
func routeTo(addresses []netip.Addr) (device int, found bool) {
	for _, addr := range addresses {
		family := netlink.FAMILY_V4
		if addr.Is6() {
			family = netlink.FAMILY_V6
		}
		to := &net.IPNet{IP: addr.AsSlice(), Mask: net.CIDRMask(addr.BitLen(), addr.BitLen())}
		routes, err := netlink.RouteListFiltered(family, &netlink.Route{Dst: to}, netlink.RT_FILTER_DST)
		if err == nil && len(routes) == 1 && routes[0].Gw == nil {
			return routes[0].LinkIndex, true
		}
	}
	return 0, false
}

// daemonsOf returns the endpoints of the cluster's DNS and API that have a node's address.
func daemonsOf(served []*discoveryv1.EndpointSlice, nodes []node) (out []endpoint) {
	ofNodes := map[string]netip.Addr{}
	for _, n := range nodes {
		for _, addr := range slices.Concat(n.own, n.gateways) {
			ofNodes[addr.String()] = addr
		}
	}
	for _, s := range served {
		if name := s.Namespace + "/" + s.Labels[discoveryv1.LabelServiceName]; name != "kube-system/kube-dns" && name != "default/kubernetes" {
			continue
		}
		for _, e := range s.Endpoints {
			if len(e.Addresses) == 0 {
				continue
			}
			addr, ofNode := ofNodes[e.Addresses[0]] // Kubernetes ignores the others
			for _, port := range s.Ports {
				if ofNode && port.Port != nil && port.Protocol != nil {
					out = append(out, endpoint{netip.AddrPortFrom(addr, uint16(*port.Port)), *port.Protocol})
				}
			}
		}
	}
	return out
}
