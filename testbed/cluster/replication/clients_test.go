package replication

import (
	"context"
	"fmt"
	"net"
	"strings"
	"time"

	"github.com/mootkube/moot/testbed/harness"
)

// Clients stops a node's daemon and checks that kubectl there fails over to another member's API.
// The daemon restarts with a name for the API, which all members' certificates must then include.
func Clients(ctx context.Context, b *harness.Bed, node string) error {
	s, err := b.NewSpace(ctx, "clients", node)
	if err != nil {
		return err
	}
	// Deploy on another node, because exec cannot reach a pod without its kubelet.
	if err := s.DeployOn(ctx, node, "web", b.Others(node)[0]); err != nil {
		return err
	}
	if err := b.Stop(ctx, node); err != nil {
		return err
	}
	if out, err := b.Kubectl(ctx, node, "get", "nodes"); err == nil {
		return fmt.Errorf("the API of %s answers without its daemon: %s", node, out)
	}
	began := time.Now()
	out, err := b.On(ctx, node, nil, "moot", "kubectl", "get", "nodes", "-o", "name")
	if err != nil {
		return err
	}
	b.Printf("without a daemon on %s, kubectl there answered after %s", node, harness.Seconds(time.Since(began)))
	if got := len(strings.Fields(out)); got != len(b.Nodes) {
		return fmt.Errorf("%d of %d nodes: %s", got, len(b.Nodes), out)
	}
	if out, err = b.On(ctx, node, nil, "kubectl", "-n", s.Name, "exec", "deployment/web", "--", "/web", "echo", "good day"); err != nil || out != "good day" {
		return fmt.Errorf("exec without a daemon says %q, %w", out, err)
	}
	if err := s.End(ctx, b.Others(node)[0]); err != nil {
		return err
	}
	return apiName(ctx, b, node, "api.example.org")
}

// apiName starts a stopped node with a name for the API.
func apiName(ctx context.Context, b *harness.Bed, node, name string) error {
	if err := b.UseDaemon("moot", "up", "--tls-san", name); err != nil {
		return err
	}
	began := time.Now()
	if err := b.Start(ctx, node); err != nil {
		return err
	}
	if err := b.UseDaemon("moot", "up"); err != nil {
		return err
	}
	for _, other := range b.Nodes {
		err := b.Eventually(ctx, other+" is trusted as "+name, func(ctx context.Context) error { return askByName(ctx, b, other, name) })
		if err != nil {
			return err
		}
	}
	b.Printf("%s after %s started with a name for the API, all members were trusted by it", harness.Seconds(time.Since(began)), node)
	return b.WaitConverged(ctx)
}

// askByName sends a request to a node's API under a host name.
func askByName(ctx context.Context, b *harness.Bed, node, name string) error {
	addr, err := b.Addr(node)
	if err != nil {
		return err
	}
	_, err = b.On(ctx, node, nil, "kubectl", "--server=https://"+net.JoinHostPort(addr.String(), "6443"), "--tls-server-name="+name, "get", "--raw=/readyz")
	return err
}

// kubectl checks through each node that all nodes are Ready, and writes an object there.
func kubectl(ctx context.Context, b *harness.Bed) error {
	for _, node := range b.Nodes {
		out, err := b.Kubectl(ctx, node, "wait", "--for=condition=Ready", "node", "--all", "--timeout=3m")
		if err != nil {
			return err
		}
		if _, err := b.Kubectl(ctx, node, "create", "configmap", "by-"+node); err != nil {
			return err
		}
		b.Printf("%s: %q", node, out)
	}
	for _, node := range b.Nodes {
		for _, by := range b.Nodes {
			if _, err := b.Kubectl(ctx, node, "wait", "--for=create", "configmap/by-"+by, "--timeout=3m"); err != nil {
				return fmt.Errorf("on %s: %w", node, err)
			}
		}
	}
	return nil
}
