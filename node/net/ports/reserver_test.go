package ports

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/wait"
	"k8s.io/client-go/kubernetes/fake"

	"github.com/mootkube/moot/sched/loadbalancer"
)

func TestReserverPublishesItsPorts(t *testing.T) {
	own := netip.MustParseAddr("127.0.0.1")
	r, p := reserveAny(t, own, corev1.ProtocolTCP)
	r.release()
	client := fake.NewClientset(&corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: "n1"}})
	await := func(what, want string, there bool) {
		t.Helper()
		var got string
		var has bool
		err := wait.PollUntilContextTimeout(t.Context(), 10*time.Millisecond, 10*time.Second, true, func(ctx context.Context) (bool, error) {
			node, err := client.CoreV1().Nodes().Get(ctx, "n1", metav1.GetOptions{})
			if err != nil {
				return false, err
			}
			got, has = node.Annotations[loadbalancer.Annotation]
			return got == want && has == there, nil
		})
		if err != nil {
			t.Fatalf("%s: the annotation is %q, %t: %v", what, got, has, err)
		}
	}
	run := func(mode Mode) (stop func()) {
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan error, 1)
		cfg := Config{Mode: mode, NodeName: "n1", NodeIPs: []netip.Addr{own}, Log: slog.New(slog.DiscardHandler)}
		holder := newReserver(cfg, client, time.Now().Add(-time.Hour))
		go func() { done <- holder.Run(ctx) }()
		return func() {
			cancel()
			if err := <-done; err != nil {
				t.Error(err)
			}
		}
	}
	services := client.CoreV1().Services("ns")
	if _, err := services.Create(t.Context(), service("web", p.Number), metav1.CreateOptions{}); err != nil {
		t.Fatal(err)
	}
	stop := run(Nodes)
	await("after the Service was created", p.String(), true)
	if r, err := reserve([]netip.Addr{own}, p); !errors.Is(err, unix.EADDRINUSE) {
		r.release()
		t.Errorf("the port is not reserved: %v", err)
	}
	if err := services.Delete(t.Context(), "web", metav1.DeleteOptions{}); err != nil {
		t.Fatal(err)
	}
	await("after the Service was deleted", "", true)
	r, err := reserve([]netip.Addr{own}, p)
	if err != nil {
		t.Errorf("the port was not released: %v", err)
	}
	r.release()
	stop()
	stop = run(None)
	await("turned off", "", false)
	stop()
}

func TestModes(t *testing.T) {
	var m Mode
	for text, ok := range map[string]bool{"nodes": true, "none": true, "": false, "Nodes": false} {
		if err := m.Set(text); (err == nil) != ok || ok && fmt.Sprint(m.String()) != text {
			t.Errorf("%q: %v, %v", text, m, err)
		}
	}
}
