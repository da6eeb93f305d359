package services

import (
	"context"
	"time"

	"k8s.io/client-go/informers"
	"k8s.io/client-go/kubernetes"
	repair "k8s.io/kubernetes/pkg/registry/core/service/ipallocator/controller"
)

const (
	addressesCheck = 3 * time.Minute  // interval of the full check, as upstream
	addressesRetry = 10 * time.Second // delay after the first full check has failed
)

// RepairIPAddresses repairs the IPAddress objects of Services until ctx ends. It creates missing
// objects and deletes orphans. Upstream runs this in every API server. Here only the leader does,
// because a lagging API server would free the address of a Service that it has not received yet.
func (c Controllers) RepairIPAddresses(ctx context.Context, client kubernetes.Interface) error {
	for {
		repairAddresses(ctx, client)
		timer := time.NewTimer(addressesRetry)
		select {
		case <-ctx.Done():
			timer.Stop()
			return ctx.Err()
		case <-timer.C:
		}
		c.Log.Warn("cannot check the IP addresses of Services, retrying")
	}
}

// repairAddresses returns before ctx ends only if the first full check fails.
func repairAddresses(ctx context.Context, client kubernetes.Interface) {
	ctx, cancel := context.WithCancel(ctx)
	factory := informers.NewSharedInformerFactory(client, addressesCheck)
	worker := repair.NewRepairIPAddress(addressesCheck, client,
		factory.Core().V1().Services(), factory.Networking().V1().ServiceCIDRs(), factory.Networking().V1().IPAddresses())
	factory.Start(ctx.Done())
	defer factory.Shutdown()
	defer cancel()
	stop := make(chan struct{})
	stopped := context.AfterFunc(ctx, func() { close(stop) })
	defer stopped()
	worker.RunUntil(func() {}, stop)
}
