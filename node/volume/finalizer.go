package volume

import (
	"context"
	"encoding/json"
	"slices"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/kubernetes"
	corev1client "k8s.io/client-go/kubernetes/typed/core/v1"
)

// finalizerEvery is the minimum time before a removed finalizer is added again.
const finalizerEvery = 15 * time.Minute

// limitedClient adds the finalizer to each volume at most once per finalizerEvery. Nodes with an
// earlier version remove it at once, so without the limit both would write endlessly during an
// upgrade.
type limitedClient struct {
	kubernetes.Interface
	mu    sync.Mutex
	added map[string]time.Time // by volume
}

func newLimitedClient(client kubernetes.Interface) *limitedClient {
	return &limitedClient{Interface: client, added: map[string]time.Time{}}
}

func (c *limitedClient) CoreV1() corev1client.CoreV1Interface {
	return limitedCore{c.Interface.CoreV1(), c}
}

type limitedCore struct {
	corev1client.CoreV1Interface
	client *limitedClient
}

func (c limitedCore) PersistentVolumes() corev1client.PersistentVolumeInterface {
	return limitedVolumes{c.CoreV1Interface.PersistentVolumes(), c.client}
}

type limitedVolumes struct {
	corev1client.PersistentVolumeInterface
	client *limitedClient
}

// Patch is the call that the controller uses to add and remove finalizers. It skips an addition
// that comes too soon, and returns the unchanged volume.
func (v limitedVolumes) Patch(ctx context.Context, name string, kind types.PatchType, data []byte, opts metav1.PatchOptions, sub ...string) (*corev1.PersistentVolume, error) {
	var patch corev1.PersistentVolume
	if err := json.Unmarshal(data, &patch); err != nil {
		return nil, err
	}
	adds := slices.Contains(patch.Finalizers, finalizer)
	if adds && !v.client.mayAdd(name) {
		return v.Get(ctx, name, metav1.GetOptions{})
	}
	pv, err := v.PersistentVolumeInterface.Patch(ctx, name, kind, data, opts, sub...)
	if adds && err != nil {
		v.client.notAdded(name)
	}
	return pv, err
}

func (c *limitedClient) mayAdd(volume string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := time.Now()
	for name, at := range c.added {
		if now.Sub(at) >= finalizerEvery {
			delete(c.added, name)
		}
	}
	if _, ok := c.added[volume]; ok {
		return false
	}
	c.added[volume] = now
	return true
}

// notAdded allows another try at once.
func (c *limitedClient) notAdded(volume string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.added, volume)
}
