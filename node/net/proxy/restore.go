package proxy

import (
	"context"
	"errors"
	"sync"
	"syscall"
	"time"

	netnft "github.com/google/nftables"
	"k8s.io/kubernetes/pkg/proxy"
)

const tableCheckInterval = 2 * time.Second

// tableRestorer makes kube-proxy write its nftables table again after a reload of the host's
// firewall removed it. kube-proxy alone notices that only when a Service changes, or after an hour.
type tableRestorer struct {
	proxy.Provider
	family netnft.TableFamily // of one of its tables

	mu       sync.Mutex
	topology map[string]string
}

func (r *tableRestorer) OnTopologyChange(labels map[string]string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.topology = labels
	r.Provider.OnTopologyChange(labels)
}

// watch runs until ctx ends.
func (r *tableRestorer) watch(ctx context.Context) {
	tick := time.NewTicker(tableCheckInterval)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		if _, err := new(netnft.Conn).ListTableOfFamily(kubeProxyTable, r.family); errors.Is(err, syscall.ENOENT) {
			r.mu.Lock()
			r.Provider.OnTopologyChange(r.topology) // the one call that forces a full sync
			r.mu.Unlock()
		}
	}
}
