package kubelet

import (
	"context"
	"fmt"
	"maps"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	clientset "k8s.io/client-go/kubernetes"
	resourcehelper "k8s.io/component-helpers/resource"
	"k8s.io/kubernetes/cmd/kubelet/app/options"
	podutil "k8s.io/kubernetes/pkg/api/v1/pod"
)

const reserveWithin = 10 * time.Second

// fullReservation returns the daemon's share of a machine's memory: its heap as the leader, the page
// cache for its code, and the shims and eBPF maps, which grow with the machine.
func fullReservation(capacity int64) int64 {
	return min(384*mib+capacity/16, 1024*mib, capacity*35/100) / mib * mib
}

// userReserves reports whether the user's settings decide how much memory is reserved.
func userReserves(s *options.KubeletServer) bool {
	return s.KubeReserved["memory"] != "" || s.SystemReserved["memory"] != "" || len(s.ReservedMemory) > 0 ||
		s.KubeReservedCgroup != "" // the reservation would become that cgroup's limit
}

// reservation returns the largest reservation that harms no pod of the node. The kubelet admits all
// pods again at its start, and fails those whose requests no longer fit. It also evicts pods that
// use more than is left, so a reservation grows only into memory that they are far from using.
func reservation(m memory, node *corev1.Node, pods []corev1.Pod, used int64) int64 {
	room := m.capacity - m.threshold
	for name, size := range node.Status.Capacity {
		if strings.HasPrefix(string(name), corev1.ResourceHugePagesPrefix) {
			room -= size.Value()
		}
	}
	var requested, before int64
	for i := range pods {
		if !podutil.IsPodTerminal(&pods[i]) {
			requested += memoryRequest(&pods[i])
		}
	}
	if allocatable, has := node.Status.Allocatable[corev1.ResourceMemory]; has {
		before = room - allocatable.Value()
	}
	return max(0, min(fullReservation(m.capacity), room-requested, max(before, room-used-used/4))) / mib * mib
}

func memoryRequest(pod *corev1.Pod) int64 {
	requests := resourcehelper.PodRequests(pod, resourcehelper.PodResourcesOptions{UseStatusResources: true})
	return requests.Memory().Value()
}

// reserve keeps the daemon's memory from pods, unless the user's settings do.
func (k *Kubelet) reserve(ctx context.Context, client clientset.Interface, m memory) error {
	if userReserves(k.server) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, reserveWithin)
	defer cancel()
	node, err := client.CoreV1().Nodes().Get(ctx, k.cfg.NodeName, metav1.GetOptions{})
	if apierrors.IsNotFound(err) {
		node, err = &corev1.Node{}, nil
	}
	if err != nil {
		return fmt.Errorf("read node: %w", err)
	}
	pods, err := client.CoreV1().Pods("").List(ctx, metav1.ListOptions{FieldSelector: "spec.nodeName=" + k.cfg.NodeName})
	if err != nil {
		return fmt.Errorf("list pods: %w", err)
	}
	reserved := reservation(m, node, pods.Items, m.podsUse())
	if full := fullReservation(m.capacity); reserved < full {
		k.cfg.Log.Warn("this node's pods leave too little memory for the daemon; move some of them and restart the daemon",
			"reservedMiB", reserved/mib, "wantedMiB", full/mib)
	}
	settings := map[string]string{}
	maps.Copy(settings, k.server.KubeReserved)
	settings["memory"] = fmt.Sprintf("%dMi", reserved/mib)
	k.server.KubeReserved = settings
	return nil
}
