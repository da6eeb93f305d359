package usage

import (
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	stats "k8s.io/kubelet/pkg/apis/stats/v1alpha1"
	"k8s.io/metrics/pkg/apis/metrics"
)

// window is the interval over which kubelets measure CPU usage.
const window = 10 * time.Second

// add adds a kubelet's summary of its node and pods.
func (s *sample) add(summary *stats.Summary) {
	if use, at, ok := read(summary.Node.CPU, summary.Node.Memory); ok {
		s.nodes[summary.Node.NodeName] = metrics.NodeMetrics{Timestamp: at, Window: metav1.Duration{Duration: window}, Usage: use}
	}
	for _, pod := range summary.Pods {
		if m, ok := readPod(pod); ok {
			s.pods[types.NamespacedName{Namespace: pod.PodRef.Namespace, Name: pod.PodRef.Name}] = m
		}
	}
}

// readPod returns false if a container's usage is unknown, because the pod's total would be too
// low.
func readPod(pod stats.PodStats) (metrics.PodMetrics, bool) {
	m := metrics.PodMetrics{Window: metav1.Duration{Duration: window}}
	for _, c := range pod.Containers {
		use, at, ok := read(c.CPU, c.Memory)
		if !ok || *c.CPU.UsageNanoCores == 0 && at.Sub(c.StartTime.Time) < 2*window { // measured only once so far
			return m, false
		}
		if m.Timestamp.IsZero() || at.Before(&m.Timestamp) {
			m.Timestamp = at
		}
		m.Containers = append(m.Containers, metrics.ContainerMetrics{Name: c.Name, Usage: use})
	}
	return m, len(m.Containers) > 0
}

func read(cpu *stats.CPUStats, memory *stats.MemoryStats) (corev1.ResourceList, metav1.Time, bool) {
	if cpu == nil || cpu.UsageNanoCores == nil || memory == nil || memory.WorkingSetBytes == nil {
		return nil, metav1.Time{}, false
	}
	return corev1.ResourceList{
		corev1.ResourceCPU:    *resource.NewScaledQuantity(int64(*cpu.UsageNanoCores), resource.Nano),
		corev1.ResourceMemory: *resource.NewQuantity(int64(*memory.WorkingSetBytes), resource.BinarySI),
	}, cpu.Time, true
}
