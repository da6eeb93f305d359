package cloud

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/mootkube/moot/testbed"
	"github.com/mootkube/moot/testbed/harness"
	"github.com/mootkube/moot/testbed/provider"
)

const (
	machineUnneeded  = 15 * time.Second // until an unneeded machine is removed
	machineProvision = time.Minute      // time limit for a new machine to join
)

// machines is a cluster that provisions and removes a machine.
type machines struct {
	*harness.Space
	via      string
	members  []string    // permanent nodes
	spare    string      // the node that is added and removed
	stray    atomic.Bool // the machine does not join when it is switched on
	provider *provider.Provider
	image    string // the web app's image file
}

// Machines removes the last node and gives its machine to a provider. The cluster must provision it
// for an unschedulable pod and remove it when it is idle, even though the leader crashes meanwhile.
// This must also work after a provider failure, and after a machine never joined.
func Machines(ctx context.Context, b *harness.Bed) (err error) {
	s, err := b.NewSpace(ctx, "machines", b.Nodes[0])
	if err != nil {
		return err
	}
	last := len(b.Nodes) - 1
	m := &machines{Space: s, via: b.Nodes[0], members: b.Nodes[:last], spare: b.Nodes[last]}
	dir, err := os.MkdirTemp("", "moot-image-")
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(dir) }()
	m.image = filepath.Join(dir, "web.tar")
	if err := b.BuildWebImage(ctx, testbed.DemoImage, m.image); err != nil {
		return err
	}
	node, err := m.prepare(ctx)
	if err != nil {
		return err
	}
	listener, err := b.Listen(ctx, 0)
	if err != nil {
		return err
	}
	m.provider = provider.New(provider.Config{
		Machines: []string{m.spare}, Start: m.switchOn, Wipe: b.Wipe, Node: node, Unneeded: machineUnneeded, Provision: machineProvision,
	})
	serving, stop := context.WithCancel(ctx)
	ended := make(chan error, 1)
	go func() { ended <- m.provider.Run(serving, listener) }()
	defer func() {
		stop()
		err = errors.Join(err, <-ended)
	}()
	if _, err := b.Kubectl(ctx, m.via, "-n", "kube-system", "create", "secret", "generic", "node-autoscaler", "--from-literal=address="+listener.Addr().String()); err != nil {
		return err
	}
	return b.CheckInOrder(ctx, []harness.Check{
		{What: "a pod is unschedulable", Try: m.grow},
		{What: "the machine is idle, and the leader crashes while it is removed", Try: m.shrink},
		{What: "the provider fails", Try: m.fails},
		{What: "the machine does not join", Try: m.strays},
		{What: "the machine joins at last", Try: m.joins},
	})
}

// prepare fills each member with two pods and removes the spare machine from the cluster. It
// returns that machine's former Node object.
func (m *machines) prepare(ctx context.Context) ([]byte, error) {
	api, err := m.Client(m.via)
	if err != nil {
		return nil, err
	}
	node, err := api.CoreV1().Nodes().Get(ctx, m.spare, metav1.GetOptions{})
	if err != nil {
		return nil, err
	}
	if _, err := m.On(ctx, m.spare, nil, "moot", "leave"); err != nil {
		return nil, err
	}
	if err := m.Wipe(ctx, m.spare); err != nil {
		return nil, err
	}
	if err := m.WaitOneCluster(ctx, m.members); err != nil {
		return nil, err
	}
	if err := m.Deploy(ctx, m.via, "web", 0); err != nil {
		return nil, err
	}
	request := fmt.Sprintf("--requests=cpu=%dm", node.Status.Allocatable.Cpu().MilliValue()*2/5)
	if _, err := m.Kubectl(ctx, m.via, "-n", m.Name, "set", "resources", "deployment", "web", request); err != nil {
		return nil, err
	}
	if err := m.Scale(ctx, m.via, "web", 2*len(m.members)); err != nil {
		return nil, err
	}
	if err := m.Settle(ctx, m.via, "web", m.members); err != nil {
		return nil, err
	}
	like := corev1.Node{Status: corev1.NodeStatus{Capacity: node.Status.Capacity, Allocatable: node.Status.Allocatable}}
	return like.Marshal()
}

// switchOn starts the machine. It gets the web app's image before it accepts pods, like a cloud
// machine with preloaded images.
func (m *machines) switchOn(ctx context.Context, machine string) error {
	if m.stray.Load() {
		return nil
	}
	if err := m.StartOnly(ctx, machine); err != nil {
		return err
	}
	return m.Eventually(ctx, "the image is on "+machine, func(ctx context.Context) error { return m.LoadImage(ctx, m.image) })
}

// grow adds a pod, for which a machine is needed.
func (m *machines) grow(ctx context.Context) (string, error) {
	began := time.Now()
	if err := m.Scale(ctx, m.via, "web", 2*len(m.members)+1); err != nil {
		return "", err
	}
	return m.placed(ctx, began)
}

// placed waits until all pods run, one of them on the new machine.
func (m *machines) placed(ctx context.Context, began time.Time) (string, error) {
	if err := m.Settle(ctx, m.via, "web", m.Nodes); err != nil {
		return "", err
	}
	took := time.Since(began)
	pods, err := m.Pods(ctx, m.via, "web")
	if err != nil {
		return "", err
	}
	there := 0
	for _, pod := range pods {
		if pod.Spec.NodeName == m.spare {
			there++
		}
	}
	if there == 0 {
		return "", fmt.Errorf("no pod runs on %s: %s", m.spare, harness.Describe(pods))
	}
	return fmt.Sprintf("a new machine joined and ran the pod after %s", harness.Seconds(took)), m.WaitOneCluster(ctx, m.Nodes)
}

// shrink scales down until the pods fit on the members. The leader starts to remove the machine,
// and the next leader finishes.
func (m *machines) shrink(ctx context.Context) (string, error) {
	if err := m.Scale(ctx, m.via, "web", 2); err != nil {
		return "", err
	}
	began := time.Now()
	err := m.Eventually(ctx, m.spare+" is being removed", func(ctx context.Context) error {
		taints, err := m.Kubectl(ctx, m.via, "get", "node", m.spare, "-o", "jsonpath={.spec.taints[*].key}")
		if err == nil && !strings.Contains(taints, "ToBeDeletedByClusterAutoscaler") {
			err = fmt.Errorf("its taints are %q", taints)
		}
		return err
	})
	if err != nil {
		return "", err
	}
	idle := time.Since(began)
	leader, err := m.Leader(ctx, m.via)
	if err != nil {
		return "", err
	}
	if err := m.Crash(ctx, leader); err != nil {
		return "", err
	}
	left := m.Others(leader, m.spare)
	m.via = left[0]
	began = time.Now()
	err = m.Eventually(ctx, m.spare+" is gone", func(ctx context.Context) error {
		members, err := m.Membership(ctx, m.via)
		if err != nil {
			return err
		}
		for _, member := range members.Members {
			if member.Name == m.spare && member.State != "left" {
				return fmt.Errorf("it is a member, %s", member.State)
			}
		}
		if _, err = m.Kubectl(ctx, m.via, "get", "node", m.spare); err == nil {
			return errors.New("it has a Node")
		}
		if !strings.Contains(err.Error(), "NotFound") {
			return err
		}
		return nil
	})
	if err != nil {
		return "", err
	}
	gone := time.Since(began)
	if err := m.Settle(ctx, m.via, "web", left); err != nil {
		return "", err
	}
	if err := m.Start(ctx, leader); err != nil {
		return "", err
	}
	return fmt.Sprintf("it was idle for %s; %s after the crash of %s it was no longer a member, and its machine was off", harness.Seconds(idle), harness.Seconds(gone), leader),
		m.WaitOneCluster(ctx, m.members)
}

// fails requests the machine again while the provider has none.
func (m *machines) fails(ctx context.Context) (string, error) {
	const why = "no machines are left in this region"
	m.provider.Break(why)
	m.stray.Store(true)
	if err := m.Scale(ctx, m.via, "web", 2*len(m.members)+1); err != nil {
		return "", err
	}
	if err := m.says(ctx, why); err != nil {
		return "", err
	}
	m.provider.Break("")
	return "moot status and an Event say why", nil
}

// strays waits until the machine's time to join has run out.
func (m *machines) strays(ctx context.Context) (string, error) {
	if err := m.says(ctx, "did not join within"); err != nil {
		return "", err
	}
	m.stray.Store(false)
	return "it was deleted; moot status and an Event say why", nil
}

func (m *machines) joins(ctx context.Context) (string, error) { return m.placed(ctx, time.Now()) }

// says waits until every node and an Event report a message.
func (m *machines) says(ctx context.Context, what string) error {
	return m.Eventually(ctx, "the message "+what, func(ctx context.Context) error {
		for _, node := range m.members {
			if status, err := m.On(ctx, node, nil, "moot", "status"); err != nil || !strings.Contains(status, what) {
				return errors.Join(err, fmt.Errorf("moot status on %s: %s", node, status))
			}
		}
		events, err := m.Kubectl(ctx, m.via, "-n", "kube-system", "get", "events", "--field-selector=reason=ScaleUpFailed", "-o", "jsonpath={.items[*].message}")
		if err == nil && !strings.Contains(events, what) {
			err = fmt.Errorf("it is in no Event: %s", events)
		}
		return err
	})
}
