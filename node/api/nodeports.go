package api

import (
	"context"
	"errors"
	"fmt"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/labels"
	utilnet "k8s.io/apimachinery/pkg/util/net"
	"k8s.io/apimachinery/pkg/util/sets"
	genericapiserver "k8s.io/apiserver/pkg/server"
	corelisters "k8s.io/client-go/listers/core/v1"
	"k8s.io/client-go/tools/cache"
	"k8s.io/klog/v2"
	"k8s.io/kubernetes/cmd/kube-apiserver/app"
	"k8s.io/kubernetes/pkg/apis/core"
	kubeoptions "k8s.io/kubernetes/pkg/kubeapiserver/options"
	"k8s.io/kubernetes/pkg/registry/core/service/allocator"
	allocatorstorage "k8s.io/kubernetes/pkg/registry/core/service/allocator/storage"
	"k8s.io/kubernetes/pkg/registry/core/service/portallocator"

	"github.com/mootkube/moot/gossip/wake"
	"github.com/mootkube/moot/sched/kube"
)

const (
	// serviceRepairHook is upstream's hook. It repairs IP addresses, which here is the leader's
	// job, and the node port bitmap, which upstream's API servers share.
	serviceRepairHook = "start-service-ip-repair-controllers"
	// portsHook replaces it.
	portsHook = "moot-service-ports"

	portsKey     = "/ranges/servicenodeports"
	portsCheck   = 3 * time.Minute  // resync interval
	portsRetry   = 5 * time.Second  // after a failure
	portsIdle    = 3 * time.Second  // a port is allocated before its Service is stored
	portsStartup = 30 * time.Second // how long startup waits for the first sync
)

// ports keeps this node's node port bitmap in sync with the Services of the whole cluster. Each API
// server has a separate bitmap that knows only its own allocations. Upstream repairs it only every
// few minutes, and until then would allocate a port again that another node has allocated.
type ports struct {
	services corelisters.ServiceLister
	synced   cache.InformerSynced
	changed  wake.Signal
	all      utilnet.PortRange
	stored   *allocatorstorage.Etcd
	bitmap   *portallocator.PortAllocator // backed by stored
	idle     map[int]time.Time            // when an allocated port was first seen without a Service
}

// newPorts replaces upstream's repair hook. It opens a connection to the store, which run closes.
func newPorts(config *app.Config) (*ports, error) {
	config.KubeAPIs.ControlPlane.Generic.DisabledPostStartHooks.Insert(serviceRepairHook)
	informer := config.KubeAPIs.ControlPlane.VersionedInformers.Core().V1().Services()
	p := &ports{
		services: informer.Lister(), synced: informer.Informer().HasSynced, changed: wake.New(),
		all: config.KubeAPIs.ServiceNodePortRange, idle: map[int]time.Time{},
	}
	if p.all.Size == 0 {
		p.all = kubeoptions.DefaultServiceNodePortRange
	}
	_, err := informer.Informer().AddEventHandler(kube.OnChange(p.signal))
	if err != nil {
		return nil, fmt.Errorf("follow Services: %w", err)
	}
	storage, err := config.KubeAPIs.ControlPlane.StorageFactory.NewConfig(core.Resource("services"), &core.Service{})
	if err != nil {
		return nil, fmt.Errorf("store ports: %w", err)
	}
	p.bitmap, err = portallocator.New(p.all, func(size int, spec string, offset int) (allocator.Interface, error) {
		p.stored, err = allocatorstorage.NewEtcd(allocator.NewAllocationMapWithOffset(size, spec, offset), portsKey,
			storage.ForResource(core.Resource("servicenodeportallocations")))
		return p.stored, err
	})
	if err != nil {
		return nil, fmt.Errorf("store ports: %w", err)
	}
	return p, nil
}

func (p *ports) signal() {
	p.changed.Fire()
}

// hook starts the sync loop and waits a limited time for its first success, so that a ready server
// does not allocate a port twice.
func (p *ports) hook(hook genericapiserver.PostStartHookContext) error {
	first := make(chan struct{})
	go p.run(hook, func() { close(first) })
	timer := time.NewTimer(portsStartup)
	defer timer.Stop()
	select {
	case <-first:
	case <-hook.Done():
	case <-timer.C: // an error would end the process
		klog.FromContext(hook).Error(nil, "Node ports are not synced with the Services yet")
	}
	return nil
}

// run syncs after every change of the Services, until ctx ends. It calls the function once after
// the first success.
func (p *ports) run(ctx context.Context, once func()) {
	defer p.stored.Destroy()
	if !cache.WaitForCacheSync(ctx.Done(), p.synced) {
		return
	}
	for {
		next := portsCheck
		switch err := p.sync(time.Now()); {
		case err != nil:
			klog.FromContext(ctx).Error(err, "Cannot sync node ports with the Services")
			next = portsRetry
		case len(p.idle) > 0:
			next = portsIdle
			fallthrough
		default:
			if once != nil {
				once()
				once = nil
			}
		}
		timer := time.NewTimer(next)
		select {
		case <-ctx.Done():
			timer.Stop()
			return
		case <-p.changed:
		case <-timer.C:
		}
		timer.Stop()
	}
}

// sync allocates the ports that Services use, and releases ports that have been unused for
// portsIdle.
func (p *ports) sync(now time.Time) error {
	allocated, err := p.allocated()
	if err != nil {
		return err
	}
	services, err := p.services.List(labels.Everything())
	if err != nil {
		return fmt.Errorf("list Services: %w", err)
	}
	used := usedPorts(services)
	for port := range used {
		delete(p.idle, port)
		if allocated.Has(port) || !p.all.Contains(port) {
			continue
		}
		if err := p.bitmap.Allocate(port); err != nil && !errors.Is(err, portallocator.ErrAllocated) {
			return fmt.Errorf("mark port %d: %w", port, err)
		}
	}
	allocated.ForEach(func(port int) {
		if since, known := p.idle[port]; !known && !used.Has(port) {
			p.idle[port] = now
		} else if known && now.Sub(since) >= portsIdle {
			err = errors.Join(err, p.bitmap.Release(port))
			delete(p.idle, port)
		}
	})
	for port := range p.idle {
		if !allocated.Has(port) {
			delete(p.idle, port)
		}
	}
	return err
}

// allocated returns the stored bitmap. It creates an empty one if there is none for this port
// range.
func (p *ports) allocated() (*portallocator.PortAllocator, error) {
	snapshot, err := p.stored.Get()
	if err != nil {
		return nil, fmt.Errorf("read ports: %w", err)
	}
	if snapshot.Range == p.all.String() {
		allocated, err := portallocator.NewFromSnapshot(snapshot)
		if err != nil {
			return nil, fmt.Errorf("read ports: %w", err)
		}
		return allocated, nil
	}
	none, err := portallocator.NewInMemory(p.all)
	if err == nil {
		err = none.Snapshot(snapshot)
	}
	if err == nil {
		err = p.stored.CreateOrUpdate(snapshot)
	}
	if err != nil {
		return nil, fmt.Errorf("store ports: %w", err)
	}
	return none, nil
}

func usedPorts(services []*corev1.Service) sets.Set[int] {
	used := sets.New[int]()
	for _, s := range services {
		for _, port := range s.Spec.Ports {
			used.Insert(int(port.NodePort))
		}
		used.Insert(int(s.Spec.HealthCheckNodePort))
	}
	return used.Delete(0)
}
