package cluster

import (
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"

	"github.com/mootkube/moot/node/dashboard"
	"github.com/mootkube/moot/node/health"
)

const (
	usageEvery  = 15 * time.Second // kubelets measure about as often
	usageWithin = 2 * time.Second  // nodes that have not answered by then keep their values
	usageAtOnce = 16
)

// problems returns the conditions of the member that answers, and the own problems of the other
// nodes that are ready. The conditions of a lost node are outdated.
func (l *snapshot) problems() []dashboard.Problem {
	if l.status == nil && l.nodes == nil {
		return nil
	}
	found, answers := []dashboard.Problem{}, ""
	if l.status != nil {
		answers = l.status.Node
		for _, c := range l.status.Conditions {
			found = append(found, dashboard.Problem{Node: answers, Severity: string(c.Severity), Code: string(c.Code), Message: c.Message, Remedy: c.Remedy})
		}
	}
	for i := range l.nodes {
		node := &l.nodes[i]
		for _, c := range node.Status.Conditions {
			if c.Type != health.NodeCondition || c.Status != corev1.ConditionFalse || node.Name == answers || !isReady(node) {
				continue
			}
			p := dashboard.Problem{Node: node.Name, Severity: string(health.Warning), Code: c.Reason, Message: c.Message, Remedy: "run moot status on " + node.Name}
			for _, kind := range health.Kinds() { // a newer node may have other codes
				if string(kind.Code) == c.Reason {
					p.Severity = string(kind.Severity)
				}
			}
			found = append(found, p)
		}
	}
	return found
}

// usage is what the kubelets have last reported.
type usage struct {
	read   time.Time
	byNode map[string]dashboard.Usage
	err    error
}

// summary is the part of a kubelet's statistics that the page shows.
type summary struct {
	Node struct {
		CPU    struct{ UsageNanoCores float64 }
		Memory struct{ WorkingSetBytes, AvailableBytes float64 }
		FS     struct{ CapacityBytes, AvailableBytes float64 }
	}
}

// readUsage asks the kubelets of the ready nodes. It fails only if the user may not do that.
func (r *reader) readUsage(ctx context.Context, l *snapshot) error {
	if time.Since(r.usage.read) >= usageEvery {
		ctx, cancel := context.WithTimeout(ctx, usageWithin)
		defer cancel()
		before := r.usage.byNode
		r.usage = usage{read: time.Now(), byNode: map[string]dashboard.Usage{}}
		var mu sync.Mutex
		group, ctx := errgroup.WithContext(ctx)
		group.SetLimit(usageAtOnce)
		for _, i := range rand.Perm(len(l.nodes)) { // a large cluster takes several turns
			if node := &l.nodes[i]; isReady(node) {
				group.Go(func() error {
					var s summary
					err := r.get(ctx, "/api/v1/nodes/"+node.Name+"/proxy/stats/summary", "", "", &s)
					if apierrors.IsForbidden(err) {
						return fmt.Errorf("%w (that right also allows running commands in pods)", err)
					}
					mu.Lock()
					defer mu.Unlock()
					if r.usage.byNode[node.Name] = s.usage(node.Status.Capacity.Cpu().AsApproximateFloat64()); err != nil && ctx.Err() != nil {
						r.usage.byNode[node.Name] = before[node.Name]
					}
					return nil
				})
			}
		}
		r.usage.err = group.Wait()
	}
	l.usage = r.usage.byNode
	return r.usage.err
}

func (s *summary) usage(cores float64) dashboard.Usage {
	share := func(used, all float64, unit string) string {
		if used <= 0 || all <= 0 {
			return ""
		}
		return fmt.Sprintf("%.0f %% of %g %s", 100*used/all, math.Round(10*all)/10, unit)
	}
	const gib = 1 << 30
	memory, disk := s.Node.Memory, s.Node.FS
	return dashboard.Usage{
		CPU:    share(s.Node.CPU.UsageNanoCores/1e9, cores, "cores"),
		Memory: share(memory.WorkingSetBytes/gib, (memory.WorkingSetBytes+memory.AvailableBytes)/gib, "GiB"),
		Disk:   share((disk.CapacityBytes-disk.AvailableBytes)/gib, disk.CapacityBytes/gib, "GiB"),
	}
}
