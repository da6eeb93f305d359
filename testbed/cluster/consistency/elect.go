package consistency

import (
	"context"
	"fmt"
	"time"

	"github.com/go-logr/logr"
	coordinationv1 "k8s.io/api/coordination/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	coordinationclient "k8s.io/client-go/kubernetes/typed/coordination/v1"
	"k8s.io/client-go/tools/leaderelection"
	"k8s.io/client-go/tools/leaderelection/resourcelock"
	"k8s.io/klog/v2"

	"github.com/mootkube/moot/testbed/history"
)

const (
	leaseDuration = 4 * time.Second
	renewDeadline = 2 * time.Second
	retryPeriod   = 500 * time.Millisecond
	// leaseDeadline is how long after its last renewal a client considers itself the leader.
	// Another client may take the Lease a second before it expires, because it cannot distinguish
	// renewals within the same second.
	leaseDeadline = retryPeriod + renewDeadline
	leadFor       = 2 * time.Second
)

// elect takes part in elections until stop. A leader steps down after a moment and continues under
// a new identity.
func (c *client) elect(stop context.Context) error {
	stop = klog.NewContext(stop, logr.Discard())
	for round := 0; stop.Err() == nil; round++ {
		now := time.Since(c.record.began)
		term, cancel := context.WithTimeout(stop, now.Truncate(leaseAge)+leaseAge-now)
		elector, err := leaderelection.NewLeaderElector(leaderelection.LeaderElectionConfig{
			Lock: &resourcelock.LeaseLock{
				LeaseMeta:  metav1.ObjectMeta{Namespace: c.Name, Name: fmt.Sprintf("%s-%d", leaseKind, now/leaseAge)},
				Client:     recordedLeases{client: c},
				LockConfig: resourcelock.ResourceLockConfig{Identity: fmt.Sprintf("%d.%d", c.id, round)},
			},
			LeaseDuration: leaseDuration, RenewDeadline: renewDeadline, RetryPeriod: retryPeriod,
			Callbacks: leaderelection.LeaderCallbacks{
				OnStartedLeading: func(ctx context.Context) {
					select {
					case <-time.After(leadFor):
						cancel()
					case <-ctx.Done():
					}
				},
				OnStoppedLeading: func() {},
			},
		})
		if err != nil {
			cancel()
			return fmt.Errorf("elect a leader: %w", err)
		}
		elector.Run(term)
		cancel()
	}
	return nil
}

// recordedLeases records the calls of client-go's leader election. A Lease's value is its holder.
type recordedLeases struct {
	coordinationclient.LeaseInterface // nil: the elections make no other calls than those below
	*client
}

// Leases returns l, which always uses the observers' namespace.
func (l recordedLeases) Leases(string) coordinationclient.LeaseInterface { return l }

func (l recordedLeases) do(ctx context.Context, op history.Op, lease *coordinationv1.Lease, request func(context.Context, coordinationclient.LeaseInterface) (*coordinationv1.Lease, error)) (result *coordinationv1.Lease, err error) {
	node := l.preferredNode()
	call := history.Call{Client: l.id, Node: node, Key: lease.Name, Op: op, Base: versionOf(lease.ResourceVersion), Value: holderOf(lease)}
	l.record.do(ctx, call, func(ctx context.Context) (metav1.Object, string, error) {
		result, err = request(ctx, l.apis[node].CoordinationV1().Leases(l.Name))
		if err != nil {
			return nil, "", err
		}
		return result, holderOf(result), nil
	})
	return result, err
}

func holderOf(lease *coordinationv1.Lease) string {
	if lease.Spec.HolderIdentity == nil {
		return ""
	}
	return *lease.Spec.HolderIdentity
}

// Get reads a Lease.
func (l recordedLeases) Get(ctx context.Context, name string, o metav1.GetOptions) (*coordinationv1.Lease, error) {
	return l.do(ctx, history.Get, &coordinationv1.Lease{ObjectMeta: metav1.ObjectMeta{Name: name}}, func(ctx context.Context, api coordinationclient.LeaseInterface) (*coordinationv1.Lease, error) {
		return api.Get(ctx, name, o)
	})
}

// Create creates a Lease.
func (l recordedLeases) Create(ctx context.Context, lease *coordinationv1.Lease, o metav1.CreateOptions) (*coordinationv1.Lease, error) {
	return l.do(ctx, history.Create, lease, func(ctx context.Context, api coordinationclient.LeaseInterface) (*coordinationv1.Lease, error) {
		return api.Create(ctx, lease, o)
	})
}

// Update renews or takes a Lease.
func (l recordedLeases) Update(ctx context.Context, lease *coordinationv1.Lease, o metav1.UpdateOptions) (*coordinationv1.Lease, error) {
	return l.do(ctx, history.Update, lease, func(ctx context.Context, api coordinationclient.LeaseInterface) (*coordinationv1.Lease, error) {
		return api.Update(ctx, lease, o)
	})
}
