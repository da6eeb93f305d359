package services

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	utilnet "k8s.io/apimachinery/pkg/util/net"
	"k8s.io/client-go/informers"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/tools/cache"

	"github.com/mootkube/moot/gossip/wake"
)

const (
	conflictDelay = 200 * time.Millisecond // a merge brings many Services at once
	conflictRetry = 5 * time.Second

	// reasonAddressConflict is the reason of the Event on a Service whose address was changed.
	reasonAddressConflict = "AddressConflict"
	// While a Service changes its address, it is briefly an ExternalName Service that points at
	// nowhere. annotationMoving holds the final spec, so that any leader can finish the move.
	nowhere          = "moving.invalid"
	annotationMoving = "moot.local/service-moving"
)

// serviceConflict is a Service that shares an address with an older Service.
type serviceConflict struct {
	service *corev1.Service
	ip      bool            // its cluster IP conflicts
	ports   map[int32]int32 // conflicting node or health check port → free port, or 0 if none is free
}

// nodePort is a port that a Service has on all nodes.
type nodePort struct {
	protocol corev1.Protocol
	port     int32
}

// nodePorts lists a Service's node ports without duplicates.
func nodePorts(s *corev1.Service) []nodePort {
	var out []nodePort
	if s.Spec.HealthCheckNodePort != 0 {
		out = append(out, nodePort{corev1.ProtocolTCP, s.Spec.HealthCheckNodePort})
	}
	for _, p := range s.Spec.Ports {
		port := nodePort{cmp.Or(p.Protocol, corev1.ProtocolTCP), p.NodePort}
		if p.NodePort != 0 && !slices.Contains(out, port) {
			out = append(out, port)
		}
	}
	return out
}

// findConflicts finds the Services that need another cluster IP or node port. Both sides of a
// partition allocate from the same ranges; all is the node port range. The older Service keeps its
// address.
func findConflicts(services []*corev1.Service, all utilnet.PortRange) []serviceConflict {
	services = slices.SortedFunc(slices.Values(services), func(a, b *corev1.Service) int {
		return cmp.Or(a.CreationTimestamp.Compare(b.CreationTimestamp.Time), cmp.Compare(a.UID, b.UID))
	})
	ips, taken, numbers := map[string]bool{}, map[nodePort]bool{}, map[int32]bool{}
	for _, s := range services {
		for _, p := range nodePorts(s) {
			numbers[p.port] = true
		}
	}
	free := func() int32 {
		for n := all.Base; n < all.Base+all.Size; n++ {
			if port := int32(n); !numbers[port] {
				numbers[port] = true
				return port
			}
		}
		return 0
	}
	var out []serviceConflict
	for _, s := range services {
		t := serviceConflict{service: s, ports: map[int32]int32{}}
		for _, ip := range s.Spec.ClusterIPs {
			if ip != "" && ip != corev1.ClusterIPNone {
				t.ip = t.ip || ips[ip]
				ips[ip] = true
			}
		}
		for _, p := range nodePorts(s) {
			if _, given := t.ports[p.port]; taken[p] && !given {
				t.ports[p.port] = free()
			}
			taken[p] = true
		}
		if t.ip || len(t.ports) > 0 {
			out = append(out, t)
		}
	}
	return out
}

// unfinishedMoves finds the Services that have no address because a move was interrupted.
func unfinishedMoves(services []*corev1.Service) []*corev1.Service {
	var out []*corev1.Service
	for _, s := range services {
		if s.Spec.Type == corev1.ServiceTypeExternalName && s.Spec.ExternalName == nowhere && s.Annotations[annotationMoving] != "" {
			out = append(out, s)
		}
	}
	return out
}

// ResolveConflicts resolves address conflicts between Services until ctx ends.
func (c Controllers) ResolveConflicts(ctx context.Context, client kubernetes.Interface) error {
	changed := wake.New()
	trigger := changed.Fire
	factory := informers.NewSharedInformerFactory(client, 0)
	services := factory.Core().V1().Services()
	handle, err := services.Informer().AddEventHandler(cache.ResourceEventHandlerFuncs{
		AddFunc: func(any) { trigger() }, UpdateFunc: func(any, any) { trigger() },
	})
	if err != nil {
		return fmt.Errorf("watch services: %w", err)
	}
	factory.Start(ctx.Done())
	defer factory.Shutdown()
	if !cache.WaitForCacheSync(ctx.Done(), handle.HasSynced) {
		return ctx.Err()
	}
	u := conflictResolver{client: client, log: c.Log, nodePorts: c.NodePorts}
	for {
		var all []*corev1.Service
		for _, obj := range services.Informer().GetStore().List() {
			all = append(all, obj.(*corev1.Service))
		}
		wait := time.NewTimer(conflictDelay)
		if !u.repair(ctx, all) {
			wait.Reset(conflictRetry)
			trigger()
		}
		select {
		case <-ctx.Done():
			wait.Stop()
			return ctx.Err()
		case <-wait.C:
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-changed:
		}
	}
}

// conflictResolver moves Services to other addresses.
type conflictResolver struct {
	client    kubernetes.Interface
	log       *slog.Logger
	nodePorts utilnet.PortRange // the API server's range
}

// repair finishes interrupted moves and resolves conflicts. It reports whether all succeeded.
func (u conflictResolver) repair(ctx context.Context, services []*corev1.Service) bool {
	succeeded := true
	for _, s := range unfinishedMoves(services) {
		after, err := u.finish(ctx, s)
		succeeded = u.moved(ctx, s, after, err) && succeeded
	}
	for _, t := range findConflicts(services, u.nodePorts) {
		after, err := u.move(ctx, t)
		succeeded = u.moved(ctx, t.service, after, err) && succeeded
	}
	return succeeded
}

// moved logs the result of a move, and reports whether it succeeded.
func (u conflictResolver) moved(ctx context.Context, before, after *corev1.Service, err error) bool {
	name := before.Namespace + "/" + before.Name
	if err != nil {
		if ctx.Err() == nil {
			u.log.Warn("cannot move a Service whose address conflicts with an older Service", "service", name, "err", err)
		}
		return false
	}
	u.log.Warn("moved a Service whose address conflicted with an older Service", "service", name, "before", describe(before), "after", describe(after))
	u.recordEvent(ctx, after, fmt.Sprintf("An older Service has the same address, assigned on the other side of a partition: %s became %s.", describe(before), describe(after)))
	return true
}

// move gives one Service new addresses. The API does not allow changing a cluster IP or health
// check port, so the Service first becomes one that has neither.
func (u conflictResolver) move(ctx context.Context, t serviceConflict) (*corev1.Service, error) {
	services := u.client.CoreV1().Services(t.service.Namespace)
	want, throughNone := t.service.DeepCopy(), t.ip
	for i, p := range want.Spec.Ports {
		if free, ok := t.ports[p.NodePort]; ok {
			if free == 0 {
				return nil, errors.New("no node port is free")
			}
			want.Spec.Ports[i].NodePort = free
		}
	}
	if free, ok := t.ports[want.Spec.HealthCheckNodePort]; ok {
		want.Spec.HealthCheckNodePort, throughNone = free, true
	}
	if !throughNone {
		return services.Update(ctx, want, metav1.UpdateOptions{})
	}
	if t.ip {
		want.Spec.ClusterIP, want.Spec.ClusterIPs = "", nil
	}
	spec, err := json.Marshal(want.Spec)
	if err != nil {
		return nil, fmt.Errorf("encode the Service's new spec: %w", err)
	}
	// Clear the spec: most fields are invalid for an ExternalName Service.
	none := t.service.DeepCopy()
	metav1.SetMetaDataAnnotation(&none.ObjectMeta, annotationMoving, string(spec))
	none.Spec = corev1.ServiceSpec{Type: corev1.ServiceTypeExternalName, ExternalName: nowhere}
	if none, err = services.Update(ctx, none, metav1.UpdateOptions{}); err != nil {
		return nil, fmt.Errorf("remove the old address: %w", err)
	}
	return u.finish(ctx, none)
}

// finish completes the move of a Service.
func (u conflictResolver) finish(ctx context.Context, none *corev1.Service) (*corev1.Service, error) {
	services, want := u.client.CoreV1().Services(none.Namespace), none.DeepCopy()
	want.Spec = corev1.ServiceSpec{}
	if err := json.Unmarshal([]byte(none.Annotations[annotationMoving]), &want.Spec); err != nil {
		return nil, fmt.Errorf("decode the Service's new spec: %w", err)
	}
	delete(want.Annotations, annotationMoving)
	after, err := services.Update(ctx, want, metav1.UpdateOptions{})
	if err != nil {
		// The Service still points nowhere. Try again and let the API choose the ports.
		for i := range want.Spec.Ports {
			want.Spec.Ports[i].NodePort = 0
		}
		want.Spec.HealthCheckNodePort = 0
		var again error
		if after, again = services.Update(ctx, want, metav1.UpdateOptions{}); again != nil {
			return nil, fmt.Errorf("assign a new address: %w", errors.Join(err, again))
		}
	}
	return after, nil
}

// describe names a Service's addresses.
func describe(s *corev1.Service) string {
	words := []string{fmt.Sprint(s.Spec.ClusterIPs)}
	for _, p := range s.Spec.Ports {
		if p.NodePort != 0 {
			words = append(words, fmt.Sprintf("node port %d", p.NodePort))
		}
	}
	if s.Spec.HealthCheckNodePort != 0 {
		words = append(words, fmt.Sprintf("health check port %d", s.Spec.HealthCheckNodePort))
	}
	return strings.Join(words, ", ")
}

// recordEvent records an Event on the Service. A failure is only logged.
func (u conflictResolver) recordEvent(ctx context.Context, s *corev1.Service, text string) {
	now := metav1.Now()
	_, err := u.client.CoreV1().Events(s.Namespace).Create(ctx, &corev1.Event{
		ObjectMeta:     metav1.ObjectMeta{GenerateName: s.Name + ".", Namespace: s.Namespace},
		InvolvedObject: corev1.ObjectReference{Kind: "Service", APIVersion: "v1", Namespace: s.Namespace, Name: s.Name, UID: s.UID, ResourceVersion: s.ResourceVersion},
		Reason:         reasonAddressConflict, Message: text, Type: corev1.EventTypeWarning,
		Source: corev1.EventSource{Component: "moot-leader"}, FirstTimestamp: now, LastTimestamp: now, Count: 1,
	}, metav1.CreateOptions{})
	if err != nil && ctx.Err() == nil {
		u.log.Warn("cannot record an Event about the Service's new address", "service", s.Namespace+"/"+s.Name, "err", err)
	}
}
