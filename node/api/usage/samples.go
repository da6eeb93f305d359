package usage

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sync/singleflight"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/rest"
	"k8s.io/klog/v2"
	stats "k8s.io/kubelet/pkg/apis/stats/v1alpha1"
	"k8s.io/metrics/pkg/apis/metrics"
	"k8s.io/metrics/pkg/apis/metrics/v1beta1"
	client "k8s.io/metrics/pkg/client/clientset/versioned/typed/metrics/v1beta1"
)

const (
	// maxAge is how long a sample is cached. Kubelets measure every ten seconds.
	maxAge = 10 * time.Second
	// Timeouts of a request to the leader, and of the leader's requests to the kubelets.
	askWithin     = 3 * time.Second
	kubeletWithin = 2 * time.Second
	// askedAtOnce limits the concurrent requests to kubelets.
	askedAtOnce = 32
)

// samples serves the latest metrics of the kubelets.
type samples struct {
	cfg  Config
	self rest.Interface // this node's API

	asking singleflight.Group // concurrent requests share one result
	last   *sample            // accessed only inside asking
}

// sample is the resource usage of all nodes and pods at one time.
type sample struct {
	at    time.Time
	nodes map[string]metrics.NodeMetrics
	pods  map[types.NamespacedName]metrics.PodMetrics
}

// GetNodeMetrics returns the usage of nodes. It omits nodes without metrics.
func (s *samples) GetNodeMetrics(nodes ...*corev1.Node) ([]metrics.NodeMetrics, error) {
	now, err := s.now()
	if err != nil {
		return nil, err
	}
	out := make([]metrics.NodeMetrics, 0, len(nodes))
	for _, node := range nodes {
		if m, ok := now.nodes[node.Name]; ok {
			m.ObjectMeta = metav1.ObjectMeta{Name: node.Name, Labels: node.Labels, CreationTimestamp: metav1.Now()}
			out = append(out, m)
		}
	}
	return out, nil
}

// GetPodMetrics returns the usage of pods. It omits pods without metrics.
func (s *samples) GetPodMetrics(pods ...*metav1.PartialObjectMetadata) ([]metrics.PodMetrics, error) {
	now, err := s.now()
	if err != nil {
		return nil, err
	}
	out := make([]metrics.PodMetrics, 0, len(pods))
	for _, pod := range pods {
		if m, ok := now.pods[types.NamespacedName{Namespace: pod.Namespace, Name: pod.Name}]; ok {
			m.ObjectMeta = metav1.ObjectMeta{Name: pod.Name, Namespace: pod.Namespace, Labels: pod.Labels, CreationTimestamp: metav1.Now()}
			out = append(out, m)
		}
	}
	return out, nil
}

// now returns a sample that is not older than maxAge.
func (s *samples) now() (*sample, error) {
	now, err, _ := s.asking.Do("", func() (any, error) {
		if s.last != nil && time.Since(s.last.at) < maxAge {
			return s.last, nil
		}
		took, err := s.ask()
		if err == nil {
			s.last = took
		}
		return took, err
	})
	if err != nil {
		return nil, err
	}
	return now.(*sample), nil
}

// ask asks the leader, or else the kubelets.
func (s *samples) ask() (*sample, error) {
	if leader := s.cfg.Leader(); leader != nil {
		took, err := askLeader(leader)
		if err == nil {
			return took, nil
		}
		klog.V(2).InfoS("Cannot get resource metrics from the leader; querying the kubelets", "err", err)
	}
	return s.askKubelets()
}

// askLeader fetches the leader's sample.
func askLeader(api *rest.Config) (*sample, error) {
	c, err := client.NewForConfig(api)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(context.Background(), askWithin)
	defer cancel()
	nodes, err := c.NodeMetricses().List(ctx, metav1.ListOptions{})
	if err != nil {
		return nil, err
	}
	pods, err := c.PodMetricses("").List(ctx, metav1.ListOptions{})
	if err != nil {
		return nil, err
	}
	var nodeList metrics.NodeMetricsList
	var podList metrics.PodMetricsList
	if err := errors.Join(
		v1beta1.Convert_v1beta1_NodeMetricsList_To_metrics_NodeMetricsList(nodes, &nodeList, nil),
		v1beta1.Convert_v1beta1_PodMetricsList_To_metrics_PodMetricsList(pods, &podList, nil),
	); err != nil {
		return nil, err
	}
	out := newSample()
	for _, m := range nodeList.Items {
		out.nodes[m.Name] = m
	}
	for _, m := range podList.Items {
		out.pods[types.NamespacedName{Namespace: m.Namespace, Name: m.Name}] = m
	}
	return out, nil
}

func newSample() *sample {
	return &sample{at: time.Now(), nodes: map[string]metrics.NodeMetrics{}, pods: map[types.NamespacedName]metrics.PodMetrics{}}
}

// askKubelets queries the kubelets of all reachable nodes. It fails only if none answers.
func (s *samples) askKubelets() (*sample, error) {
	nodes, err := s.cfg.Nodes.List(labels.Everything())
	if err != nil {
		return nil, err
	}
	out := newSample()
	var group errgroup.Group
	group.SetLimit(askedAtOnce)
	var mu sync.Mutex
	var failed []error
	for _, node := range nodes {
		if isLost(node) {
			continue
		}
		group.Go(func() error {
			summary, err := s.askKubelet(node.Name)
			mu.Lock()
			defer mu.Unlock()
			if err != nil {
				failed = append(failed, err)
				return nil
			}
			out.add(summary)
			return nil
		})
	}
	_ = group.Wait() // errors are collected in failed
	if err := errors.Join(failed...); err != nil {
		if len(out.nodes) == 0 {
			return nil, err
		}
		klog.V(2).InfoS("Cannot get resource metrics from some nodes", "err", err)
	}
	return out, nil
}

func (s *samples) askKubelet(node string) (*stats.Summary, error) {
	ctx, cancel := context.WithTimeout(context.Background(), kubeletWithin)
	defer cancel()
	data, err := s.self.Get().Resource("nodes").Name(node).SubResource("proxy").Suffix("stats/summary").
		Param("only_cpu_and_memory", "true").DoRaw(ctx)
	if err != nil {
		return nil, fmt.Errorf("get resource metrics from the kubelet of %s: %w", node, err)
	}
	var summary stats.Summary
	if err := json.Unmarshal(data, &summary); err != nil {
		return nil, fmt.Errorf("decode resource metrics of %s: %w", node, err)
	}
	return &summary, nil
}

// isLost reports whether the node's Ready condition is Unknown.
func isLost(node *corev1.Node) bool {
	for _, c := range node.Status.Conditions {
		if c.Type == corev1.NodeReady {
			return c.Status == corev1.ConditionUnknown
		}
	}
	return false
}
