package node

import (
	"context"
	"errors"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"k8s.io/client-go/kubernetes"

	"github.com/mootkube/moot/gossip"
	"github.com/mootkube/moot/node/control"
	"github.com/mootkube/moot/node/health"
	"github.com/mootkube/moot/node/monitor"
	"github.com/mootkube/moot/sched/kube"
)

// board holds the status that components update and `moot status` reads.
type board struct {
	tracker health.Tracker

	mu      sync.Mutex
	status  control.Status
	down    map[string]string // why the node runs without a component, by its name
	started bool              // startup is complete, possibly with degraded components
	// inspect fills in the fields that are computed on each read, and returns the problems. It may
	// wait for the disk.
	inspect func(*control.Status) []health.Condition
}

func (b *board) setInspect(inspect func(*control.Status) []health.Condition) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.inspect = inspect
}

// setDegraded records why the node runs without a component. An empty why clears the entry.
func (b *board) setDegraded(name, why string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.down == nil {
		b.down = map[string]string{}
	}
	if b.down[name] = why; why == "" {
		delete(b.down, name)
	}
}

// start marks startup as complete.
func (b *board) start() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.started = true
}

func (b *board) hasStarted() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.started
}

func (b *board) update(change func(*control.Status)) {
	b.mu.Lock()
	defer b.mu.Unlock()
	change(&b.status)
}

// read runs all checks, and logs the problems that are new or resolved.
func (b *board) read(ctx context.Context) (s control.Status) {
	var started bool
	conditions := b.tracker.Update(ctx, time.Now(), func() (found []health.Condition) {
		b.mu.Lock()
		s, started = b.status, b.started
		s.Components = slices.Clone(s.Components)
		for _, name := range slices.Sorted(maps.Keys(b.down)) {
			found = append(found, health.New(health.ComponentDown, name, name+": "+b.down[name]))
		}
		inspect := b.inspect
		b.mu.Unlock()
		if inspect == nil {
			return found
		}
		return append(found, inspect(&s)...)
	})
	s.Conditions, s.Health = conditions, health.Starting
	repeatAsText(&s)
	if started {
		s.Health, s.Ready, s.Reason = health.Verdict(conditions), len(s.Degraded) == 0, strings.Join(s.Degraded, "; ")
	}
	return s
}

// repeatAsText fills in the fields in which version 0.2 reported problems. Other conditions stay
// out, because scripts may treat any warning as a failure.
func repeatAsText(s *control.Status) {
	for _, c := range s.Conditions {
		switch c.Code {
		case health.ComponentDown:
			s.Degraded = append(s.Degraded, c.Message)
		case health.Isolated:
			s.Advice = c.Message + "; " + c.Remedy
		case health.CertificateExpiring, health.RestartNeeded, health.MemberOlder, health.FenceUnreachable:
			s.Warnings = append(s.Warnings, c.Message+": "+c.Remedy)
		case health.PoliciesNotEnforced, health.EncryptionFails, health.PeerNotEncrypted, health.NodeTrafficPlain,
			health.FirewallBlocksPods, health.OtherPodNetwork, health.FenceFails, health.WitnessFails:
			s.Warnings = append(s.Warnings, c.Message)
		}
	}
}

func (n *Node) statusComponent() component {
	return component{name: "status", stopWithin: quickStop, run: func(ctx context.Context, ready func()) error {
		return n.control.Serve(ctx, n.cfg.StatusSocket(), ready)
	}}
}

// healthComponent keeps the log, the Node's condition and the metrics up to date.
func (n *Node) healthComponent(r *replica, admin kubernetes.Interface, kubeconfig string) component {
	return component{name: "health", stopWithin: quickStop, run: func(ctx context.Context, ready func()) error {
		changed, cancel := r.agent.Subscribe()
		defer cancel()
		ready()
		return monitor.Run(ctx, monitor.Config{
			Node: n.cfg.NodeName, Client: admin, Changed: changed, Log: n.log,
			Check: n.board.read, Status: n.control.Status, Writes: n.writes,
			Other: func() (kubernetes.Interface, error) {
				others := slices.DeleteFunc(slices.Clone(r.agent.Members()), func(m gossip.Member) bool { return m.Self || m.State != gossip.StateAlive })
				if len(others) == 0 {
					return nil, errors.New("no other member is alive")
				}
				return kube.ClientAt("https://"+others[rand.N(len(others))].API.String(), kubeconfig)
			},
		})
	}}
}
