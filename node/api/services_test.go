package api_test

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/mootkube/moot/gossip/store"
	"github.com/mootkube/moot/sched/loadbalancer"
)

// checkPorts checks that a node does not allocate a port that another node's Service uses, until
// that Service is deleted.
func checkPorts(t *testing.T, nodes []*node) {
	bitmap := func(n *node) (value []byte) {
		await(t, "the port bitmap", func(ctx context.Context) bool {
			got, err := n.store.Range(ctx, store.RangeRequest{Key: []byte("/registry/ranges/servicenodeports")})
			if err == nil && len(got.KVs) == 1 {
				value = got.KVs[0].Value
			}
			return value != nil
		})
		return value
	}
	service := func(name string) *corev1.Service {
		return &corev1.Service{ObjectMeta: metav1.ObjectMeta{Name: name}, Spec: corev1.ServiceSpec{
			Type: corev1.ServiceTypeNodePort, Ports: []corev1.ServicePort{{Port: 80, NodePort: 30123}},
		}}
	}
	here, there := nodes[0].client.CoreV1().Services("default"), nodes[1].client.CoreV1().Services("default")
	before := bitmap(nodes[1])
	_, err := here.Create(t.Context(), service("here"), metav1.CreateOptions{})
	check(t, err)
	await(t, "the port to be marked", func(context.Context) bool { return !bytes.Equal(before, bitmap(nodes[1])) })
	if _, err := there.Create(t.Context(), service("there"), metav1.CreateOptions{}); !apierrors.IsInvalid(err) {
		t.Errorf("create with the port of another node's Service: %v", err)
	}
	check(t, here.Delete(t.Context(), "here", metav1.DeleteOptions{}))
	await(t, "the port to be free", func(ctx context.Context) bool {
		_, err := there.Create(ctx, service("there"), metav1.CreateOptions{})
		return err == nil
	})
}

// checkAddress deletes a Service's IPAddress object. The leader recreates it at the next change of
// the Service. The test changes the Service repeatedly, because the leader's cache may not have
// seen the delete yet.
func checkAddress(t *testing.T, p *plane) {
	t.Helper()
	services, addresses := p.client.CoreV1().Services("default"), p.client.NetworkingV1().IPAddresses()
	service, err := services.Create(t.Context(), &corev1.Service{
		ObjectMeta: metav1.ObjectMeta{Name: "addressed"}, Spec: corev1.ServiceSpec{Ports: []corev1.ServicePort{{Port: 80}}},
	}, metav1.CreateOptions{})
	check(t, err)
	held, err := addresses.Get(t.Context(), service.Spec.ClusterIP, metav1.GetOptions{})
	check(t, err)
	check(t, addresses.Delete(t.Context(), held.Name, metav1.DeleteOptions{}))
	looks := 0
	await(t, "the address to be repaired", func(ctx context.Context) bool {
		looks++
		_, err := services.Patch(ctx, service.Name, types.MergePatchType, fmt.Appendf(nil, `{"metadata":{"annotations":{"look":"%d"}}}`, looks), metav1.PatchOptions{})
		if err != nil {
			return false
		}
		again, err := addresses.Get(ctx, held.Name, metav1.GetOptions{})
		return err == nil && again.UID != held.UID
	})
}

// checkLoadBalancer checks that the leader assigns the node's address to a Service, withdraws it
// once another controller has written an address, and assigns it to the next Service.
func checkLoadBalancer(t *testing.T, p *plane) {
	t.Helper()
	services, nodes := p.client.CoreV1().Services("default"), p.client.CoreV1().Nodes()
	_, err := nodes.Patch(t.Context(), "n1", types.MergePatchType, fmt.Appendf(nil, `{"metadata":{"annotations":{%q:"tcp/80"}}}`, loadbalancer.Annotation), metav1.PatchOptions{})
	check(t, err)
	for _, name := range []string{"first", "second"} {
		_, err := services.Create(t.Context(), &corev1.Service{ObjectMeta: metav1.ObjectMeta{Name: name}, Spec: corev1.ServiceSpec{
			Type: corev1.ServiceTypeLoadBalancer, Ports: []corev1.ServicePort{{Port: 80}},
		}}, metav1.CreateOptions{})
		check(t, err)
		if name == "first" {
			awaitAddress(t, p, name, "192.0.2.1")
		}
	}
	_, err = services.Patch(t.Context(), "first", types.MergePatchType, []byte(`{"status":{"loadBalancer":{"ingress":[{"ip":"198.51.100.1"}]}}}`),
		metav1.PatchOptions{FieldManager: "another"}, "status")
	check(t, err)
	awaitAddress(t, p, "second", "192.0.2.1")
	awaitAddress(t, p, "first", "198.51.100.1")
}

func awaitAddress(t *testing.T, p *plane, service, want string) {
	t.Helper()
	await(t, "address of "+service, func(ctx context.Context) bool {
		// There is no kubelet to report that the node is ready.
		_, err := p.client.CoreV1().Nodes().Patch(ctx, "n1", types.StrategicMergePatchType, fmt.Appendf(nil,
			`{"status":{"addresses":[{"type":"InternalIP","address":"192.0.2.1"}],"conditions":[{"type":"Ready","status":"True","lastHeartbeatTime":%q}]}}`,
			time.Now().Format(time.RFC3339)), metav1.PatchOptions{}, "status")
		if err != nil {
			return false
		}
		s, err := p.client.CoreV1().Services("default").Get(ctx, service, metav1.GetOptions{})
		return err == nil && slices.Equal(loadbalancer.Addresses(s), []string{want})
	})
}
