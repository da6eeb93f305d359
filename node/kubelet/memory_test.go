package kubelet

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
)

func mebibytes(n int64) resource.Quantity { return *resource.NewQuantity(n*mib, resource.BinarySI) }

func requesting(uid string, n int64) *corev1.Pod {
	return &corev1.Pod{ObjectMeta: metav1.ObjectMeta{UID: types.UID(uid)}, Spec: corev1.PodSpec{Containers: []corev1.Container{{
		Resources: corev1.ResourceRequirements{Requests: corev1.ResourceList{corev1.ResourceMemory: mebibytes(n)}},
	}}}}
}

func TestReservation(t *testing.T) {
	for name, c := range map[string]struct{ capacity, hugePages, allocatable, requested, used, want int64 }{ // in MiB
		"a new small node":                    {capacity: 1024, want: 358},
		"a new large node":                    {capacity: 65536, want: 1024},
		"less than the minimum":               {capacity: 500, want: 175},
		"an upgrade with room":                {capacity: 2048, allocatable: 1948, requested: 1000, used: 1000, want: 512},
		"an upgrade, nearly all requested":    {capacity: 2048, allocatable: 1948, requested: 1900, want: 48},
		"an upgrade, all requested":           {capacity: 2048, allocatable: 1948, requested: 2000},
		"an upgrade, nearly all used":         {capacity: 2048, allocatable: 1948, used: 1500, want: 73},
		"an upgrade with huge pages":          {capacity: 2048, hugePages: 1024, allocatable: 924, requested: 900, want: 24},
		"a restart keeps it from greedy pods": {capacity: 2048, allocatable: 1564, used: 1500, want: 384},
	} {
		node := &corev1.Node{Status: corev1.NodeStatus{Capacity: corev1.ResourceList{"hugepages-2Mi": mebibytes(c.hugePages)}}}
		if c.allocatable > 0 {
			node.Status.Allocatable = corev1.ResourceList{corev1.ResourceMemory: mebibytes(c.allocatable)}
		}
		ended := requesting("ended", c.capacity)
		ended.Status.Phase = corev1.PodSucceeded
		got := reservation(memory{capacity: c.capacity * mib, threshold: 100 * mib}, node, []corev1.Pod{*requesting("a", c.requested), *ended}, c.used*mib)
		if got != c.want*mib {
			t.Errorf("%s: %d MiB, want %d", name, got/mib, c.want)
		}
	}
}

func TestUserReservationWins(t *testing.T) {
	for arg, want := range map[string]bool{
		"kube-reserved=memory=0": true, "system-reserved=memory=1Gi": true, "kubeReserved={memory: 1Gi}": true,
		"kube-reserved-cgroup=/daemons": true, "kube-reserved=cpu=100m": false,
	} {
		cfg := testConfig(t)
		cfg.ExtraArgs = []string{arg}
		s, err := newServer(&cfg)
		if err != nil {
			t.Fatal(err)
		}
		if userReserves(s) != want {
			t.Errorf("%s: want %t", arg, want)
		}
	}
}

func TestSpare(t *testing.T) {
	for name, c := range map[string]struct {
		files map[string]string
		want  int64
	}{
		"the root of v2": {map[string]string{"memory.stat": "anon 300\nfile 400\ninactive_file 250\n"}, 450},
		"the limit of pods in v2": {map[string]string{
			"kubepods.slice/memory.max": "600\n", "kubepods.slice/memory.current": "550\n", "kubepods.slice/memory.stat": "inactive_file 20\n",
		}, -30},
		"a node in a v1 container": {map[string]string{
			"memory.limit_in_bytes": "800\n", "memory.usage_in_bytes": "700\n", "memory.stat": "inactive_file 1\ntotal_inactive_file 200\n",
		}, 200},
		"no limit": {map[string]string{"memory.max": "max\n", "memory.current": "100\n"}, 800},
	} {
		dir := t.TempDir()
		if err := os.Mkdir(filepath.Join(dir, "kubepods.slice"), 0o700); err != nil {
			t.Fatal(err)
		}
		for file, text := range c.files {
			if err := os.WriteFile(filepath.Join(dir, file), []byte(text), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		if got := (memory{root: dir, parent: dir, capacity: 1000, threshold: 100}).spare(); got != c.want {
			t.Errorf("%s: %d, want %d", name, got, c.want)
		}
	}
}

func TestSubstitutesArePaced(t *testing.T) {
	s := &substitutes{memory: memory{capacity: 1024 * mib}, starting: map[types.UID]start{}, needs: map[types.UID]int64{"killed": 400 * mib}}
	began := time.Now()
	for _, step := range []struct {
		pod              string
		request, missing int64 // in MiB
		after            time.Duration
	}{
		{pod: "killed", missing: 128},
		{pod: "a"},
		{pod: "b", request: 200},
		{pod: "c", missing: 56},
		{pod: "b", request: 200, after: time.Second}, // its second container
		{pod: "c", after: startupTime},
		{pod: "d", missing: 56, after: startupTime},
	} {
		if got := max(0, s.claim(requesting(step.pod, step.request), 400*mib, began.Add(step.after))); got != step.missing*mib {
			t.Errorf("%+v: %d MiB are missing", step, got/mib)
		}
	}
}

func FuzzParseNumbers(f *testing.F) {
	f.Add("MemTotal:  1024 kB\nanon 7\nx\n")
	f.Fuzz(func(t *testing.T, text string) {
		if got := parseNumbers(text + "\nlast 7\n")["last"]; got != 7 {
			t.Errorf("the line after %q was read as %d", text, got)
		}
	})
}
