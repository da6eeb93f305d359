package usage

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"
	listers "k8s.io/client-go/listers/core/v1"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/cache"
	metricsserver "sigs.k8s.io/metrics-server/pkg/api"
)

var _ metricsserver.MetricsGetter = (*samples)(nil)

func TestPreferredVersionIsServed(t *testing.T) {
	if err := preferServed(); err != nil {
		t.Fatal(err)
	}
	info := metricsserver.Build(nil, nil)
	if version := info.PrioritizedVersions[0].Version; info.VersionedResourcesStorageMap[version] == nil {
		t.Errorf("clients are told to prefer %s, which is not served", version)
	}
}

// kubelets imitates the API server's kubelet proxy. n1 has a pod with complete statistics, a pod
// that was sampled only once, and a pod with a container without statistics. Requests for n2 fail.
type kubelets struct{ asked, lost atomic.Int32 }

func (k *kubelets) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	k.asked.Add(1)
	at := time.Now().UTC().Format(time.RFC3339)
	container := func(name string, nanoCores int, started time.Duration) string {
		return fmt.Sprintf(`{"name":%q,"startTime":%q,"cpu":{"time":%q,"usageNanoCores":%d},"memory":{"workingSetBytes":1048576}}`,
			name, time.Now().Add(-started).UTC().Format(time.RFC3339), at, nanoCores)
	}
	pod := func(name string, containers ...string) string {
		return fmt.Sprintf(`{"podRef":{"name":%q,"namespace":"default"},"containers":[%s]}`, name, strings.Join(containers, ","))
	}
	switch r.URL.Path {
	case "/api/v1/nodes/n1/proxy/stats/summary":
		_, _ = fmt.Fprintf(w, `{"node":{"nodeName":"n1","cpu":{"time":%q,"usageNanoCores":250000000},"memory":{"workingSetBytes":2097152}},"pods":[%s]}`, at, strings.Join([]string{
			pod("known", container("a", 1500000, time.Hour), container("b", 0, time.Hour)),
			pod("new", container("a", 0, 5*time.Second)),
			pod("partly", container("a", 1500000, time.Hour), `{"name":"b"}`),
		}, ","))
	case "/api/v1/nodes/lost/proxy/stats/summary":
		k.lost.Add(1)
	default:
		http.Error(w, "no kubelet", http.StatusServiceUnavailable)
	}
}

func newSamples(t *testing.T, leader func() *rest.Config, names ...string) (*samples, *kubelets, []*corev1.Node) {
	t.Helper()
	k := new(kubelets)
	server := httptest.NewServer(k)
	t.Cleanup(server.Close)
	self, err := kubernetes.NewForConfig(&rest.Config{Host: server.URL, QPS: -1})
	if err != nil {
		t.Fatal(err)
	}
	index := cache.NewIndexer(cache.MetaNamespaceKeyFunc, nil)
	var nodes []*corev1.Node
	for _, name := range names {
		status := corev1.ConditionTrue
		if name == "lost" {
			status = corev1.ConditionUnknown
		}
		node := &corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: name, Labels: map[string]string{"on": name}}}
		node.Status.Conditions = []corev1.NodeCondition{{Type: corev1.NodeReady, Status: status}}
		if err := index.Add(node); err != nil {
			t.Fatal(err)
		}
		nodes = append(nodes, node)
	}
	return &samples{cfg: Config{Nodes: listers.NewNodeLister(index), Leader: leader}, self: self.CoreV1().RESTClient()}, k, nodes
}

func noLeader() *rest.Config { return nil }

func podNamed(name string) *metav1.PartialObjectMetadata {
	return &metav1.PartialObjectMetadata{ObjectMeta: metav1.ObjectMeta{Namespace: "default", Name: name}}
}

func TestKubeletsAreAsked(t *testing.T) {
	s, k, nodes := newSamples(t, noLeader, "n1", "n2", "lost")
	of, err := s.GetNodeMetrics(nodes...)
	if err != nil {
		t.Fatal(err)
	}
	if len(of) != 1 || of[0].Name != "n1" || of[0].Labels["on"] != "n1" || of[0].Usage.Cpu().MilliValue() != 250 || of[0].Usage.Memory().Value() != 2<<20 {
		t.Errorf("nodes: %+v", of)
	}
	pods, err := s.GetPodMetrics(podNamed("known"), podNamed("new"), podNamed("partly"), podNamed("gone"))
	if err != nil {
		t.Fatal(err)
	}
	if len(pods) != 1 || pods[0].Name != "known" || len(pods[0].Containers) != 2 || pods[0].Containers[0].Usage.Cpu().String() != "1500u" {
		t.Errorf("pods: %+v", pods)
	}
	if pods[0].Timestamp.IsZero() || pods[0].Window.Duration != window {
		t.Errorf("got timestamp %v and window %v", pods[0].Timestamp, pods[0].Window)
	}
	if asked := k.asked.Load(); asked != 2 || k.lost.Load() != 0 {
		t.Errorf("%d kubelets were queried, %d of them on a lost node", asked, k.lost.Load())
	}
}

func TestNoKubeletAnswers(t *testing.T) {
	s, _, nodes := newSamples(t, noLeader, "n2")
	if _, err := s.GetNodeMetrics(nodes...); err == nil || !strings.Contains(err.Error(), "n2") {
		t.Errorf("with no kubelet responding: error %v", err)
	}
}

// TestRequestsShareAnAnswer checks that a hundred concurrent requests query each kubelet only once.
func TestRequestsShareAnAnswer(t *testing.T) {
	asked, answer := make(chan struct{}), make(chan struct{})
	var once sync.Once
	s, k, nodes := newSamples(t, func() *rest.Config {
		once.Do(func() { close(asked); <-answer })
		return nil
	}, "n1")
	var requests errgroup.Group
	ask := func() error {
		_, err := s.GetNodeMetrics(nodes...)
		return err
	}
	requests.Go(ask)
	<-asked
	for range 99 {
		requests.Go(ask)
	}
	close(answer)
	if err := requests.Wait(); err != nil {
		t.Fatal(err)
	}
	if n := k.asked.Load(); n != 1 {
		t.Errorf("the kubelet was queried %d times", n)
	}
}

// TestLeaderIsAsked checks that a node uses the leader's metrics, and falls back to the kubelets if
// the leader fails.
func TestLeaderIsAsked(t *testing.T) {
	metricsOf := map[string]string{
		"/apis/metrics.k8s.io/v1beta1/nodes": `{"items":[{"metadata":{"name":"n1"},"usage":{"cpu":"7m","memory":"1Mi"}}]}`,
		"/apis/metrics.k8s.io/v1beta1/pods": `{"items":[{"metadata":{"name":"known","namespace":"default"},` +
			`"containers":[{"name":"a","usage":{"cpu":"8m","memory":"1Mi"}}]}]}`,
	}
	leader := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		_, _ = fmt.Fprint(w, metricsOf[r.URL.Path])
	}))
	s, k, nodes := newSamples(t, func() *rest.Config { return &rest.Config{Host: leader.URL} }, "n1")
	of, err := s.GetNodeMetrics(nodes...)
	if err != nil || len(of) != 1 || of[0].Usage.Cpu().MilliValue() != 7 {
		t.Errorf("nodes: %+v, %v", of, err)
	}
	pods, err := s.GetPodMetrics(podNamed("known"))
	if err != nil || len(pods) != 1 || pods[0].Containers[0].Usage.Cpu().MilliValue() != 8 {
		t.Errorf("pods: %+v, %v", pods, err)
	}
	if k.asked.Load() != 0 {
		t.Error("kubelets were queried although the leader responded")
	}
	leader.Close()
	s.last.at = time.Time{}
	if of, err = s.GetNodeMetrics(nodes...); err != nil || len(of) != 1 || of[0].Usage.Cpu().MilliValue() != 250 {
		t.Errorf("without the leader: %+v, %v", of, err)
	}
}
