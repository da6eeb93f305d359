package loadbalancer

import (
	"bytes"
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/fields"
)

const (
	// Class is the loadBalancerClass of Services that want addresses of nodes. Those
	// without a class get them, too, while no node has a pool.
	Class = "moot.local/nodes"
	// PoolClass is the loadBalancerClass of Services that want only pool addresses.
	PoolClass = "moot.local/pool"
	// RequestAnnotation of a Service lists the addresses that it requests, separated by commas. It
	// overrides spec.loadBalancerIP.
	RequestAnnotation = "moot.local/load-balancer-ips"
	// PoolAnnotation of a Node lists the addresses that it announces, see [Pool].
	PoolAnnotation = "moot.local/load-balancer-pool"
	// Annotation of a Node lists the ports that it has reserved, see [FormatPorts]. Services do not
	// get the addresses of a node without it.
	Annotation = "moot.local/load-balancer-ports"
	// Manager is the field manager that writes addresses into the status of Services.
	Manager = "moot-load-balancer"
)

// Port is a port of a node.
type Port struct {
	Protocol corev1.Protocol
	Number   int32
}

// String is the port as in [Annotation], such as tcp/80.
func (p Port) String() string {
	return fmt.Sprintf("%s/%d", strings.ToLower(string(p.Protocol)), p.Number)
}

// FormatPorts returns the value of [Annotation].
func FormatPorts(ports []Port) string {
	ports = slices.SortedFunc(slices.Values(ports), func(a, b Port) int {
		return cmp.Or(cmp.Compare(a.Number, b.Number), cmp.Compare(a.Protocol, b.Protocol))
	})
	var words []string
	for _, p := range slices.Compact(ports) {
		words = append(words, p.String())
	}
	return strings.Join(words, ",")
}

// HasPort reports whether a value of [Annotation] lists the port.
func HasPort(annotation string, p Port) bool {
	return slices.Contains(strings.Split(annotation, ","), p.String())
}

// PortsOf lists the ports that the Service wants, each once.
func PortsOf(s *corev1.Service) []Port {
	var out []Port
	for _, p := range s.Spec.Ports {
		port := Port{cmp.Or(p.Protocol, corev1.ProtocolTCP), p.Port}
		if !slices.Contains(out, port) {
			out = append(out, port)
		}
	}
	return out
}

// Selector is the field selector of all Services that [Serves] may be true for.
func Selector() fields.Selector {
	return fields.OneTermEqualSelector("spec.type", string(corev1.ServiceTypeLoadBalancer))
}

// Requested returns the addresses that the Service asks for.
func Requested(s *corev1.Service) ([]netip.Addr, error) {
	text, _ := request(s)
	var out []netip.Addr
	for part := range strings.SplitSeq(text, ",") {
		if part = strings.TrimSpace(part); part == "" {
			continue
		}
		addr, err := netip.ParseAddr(part)
		if err != nil {
			return nil, fmt.Errorf("parse requested address: %w", err)
		}
		out = append(out, addr.Unmap())
	}
	return out, nil
}

// request returns the requested addresses, and the field that they come from.
func request(s *corev1.Service) (text, where string) {
	if text := s.Annotations[RequestAnnotation]; text != "" {
		return text, "the annotation " + RequestAnnotation
	}
	return s.Spec.LoadBalancerIP, "spec.loadBalancerIP"
}

// Serves reports whether Moot assigns the Service's addresses. It does not if the Service has
// another class, or if another controller has written addresses into its status, even a node's
// addresses.
func Serves(s *corev1.Service) bool {
	class := s.Spec.LoadBalancerClass
	return s.Spec.Type == corev1.ServiceTypeLoadBalancer && (class == nil || *class == Class || *class == PoolClass) &&
		(len(s.Status.LoadBalancer.Ingress) == 0 || slices.ContainsFunc(s.ManagedFields, isOurs))
}

// isOurs reports whether a managed fields entry shows that Moot wrote the addresses in a Service's
// status. The API server removes the field from the entry when another manager changes it.
func isOurs(e metav1.ManagedFieldsEntry) bool {
	return e.Manager == Manager && e.FieldsV1 != nil && bytes.Contains(e.FieldsV1.GetRawBytes(), []byte(`"f:ingress"`))
}

// Trim is an informer transform. It drops the metadata of a Service that this package does not
// read.
func Trim(obj any) (any, error) {
	if s, ok := obj.(*corev1.Service); ok {
		s.ManagedFields = slices.DeleteFunc(s.ManagedFields, func(e metav1.ManagedFieldsEntry) bool { return !isOurs(e) })
		asked := s.Annotations[RequestAnnotation]
		s.Annotations, s.Labels = nil, nil
		if asked != "" {
			s.Annotations = map[string]string{RequestAnnotation: asked}
		}
	}
	return obj, nil
}
