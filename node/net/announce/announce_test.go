package announce

import (
	"context"
	"log/slog"
	"maps"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/wait"
	"k8s.io/client-go/kubernetes/fake"

	"github.com/mootkube/moot/sched/loadbalancer"
)

// While there is a pool, the Node's annotations name it and the announcing daemon.
func TestNodeSaysWhatIsAnnounced(t *testing.T) {
	client := fake.NewClientset(&corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: "n1", Annotations: map[string]string{"other": "stays"}}})
	start := func(text, startTime string) (stop func()) {
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan error, 1)
		a := newAnnouncer(Config{
			NodeName: "n1", Pool: pool(t, text), Log: slog.New(slog.DiscardHandler),
			Members: func() []Member { return []Member{{"n2", "7", true}, {"n1", startTime, true}} },
			Devices: func() ([]string, error) { return nil, nil },
		}, client)
		go func() { done <- a.Run(ctx, nil) }()
		return func() {
			cancel()
			if err := <-done; err != nil {
				t.Error(err)
			}
		}
	}
	await := func(what string, want map[string]string) {
		t.Helper()
		want["other"] = "stays"
		var got map[string]string
		err := wait.PollUntilContextTimeout(t.Context(), 10*time.Millisecond, 10*time.Second, true, func(ctx context.Context) (bool, error) {
			node, err := client.CoreV1().Nodes().Get(ctx, "n1", metav1.GetOptions{})
			if err != nil {
				return false, err
			}
			got = node.Annotations
			return maps.Equal(got, want), nil
		})
		if err != nil {
			t.Fatalf("%s: the annotations are %v, want %v: %v", what, got, want, err)
		}
	}
	stop := start("192.0.2.48/31", "1")
	await("with a pool", map[string]string{loadbalancer.PoolAnnotation: "192.0.2.48-192.0.2.49", ReadyAnnotation: "1"})
	if _, err := client.CoreV1().Nodes().Update(t.Context(), &corev1.Node{ObjectMeta: metav1.ObjectMeta{
		Name: "n1", Annotations: map[string]string{"other": "stays"},
	}}, metav1.UpdateOptions{}); err != nil {
		t.Fatal(err)
	}
	await("after the Node was registered again", map[string]string{loadbalancer.PoolAnnotation: "192.0.2.48-192.0.2.49", ReadyAnnotation: "1"})
	stop()
	stop = start("192.0.2.50", "2")
	await("with a different pool and daemon", map[string]string{loadbalancer.PoolAnnotation: "192.0.2.50", ReadyAnnotation: "2"})
	stop()
	stop = start("", "3")
	await("after the pool was removed", map[string]string{})
	stop()
}
