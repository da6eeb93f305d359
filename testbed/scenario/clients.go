package scenario

import (
	"context"
	"fmt"
	"net"
	"strings"
	"time"
)

// ownAPI makes kubectl use only the node's own API, without failover.
const ownAPI = "--server=https://127.0.0.1:6443"

// Clients stops a node's daemon and checks that kubectl there fails over to another member's API.
// The daemon restarts with a name for the API, which all members' certificates must then include.
func (b *Bed) Clients(ctx context.Context, node string) error {
	s, err := b.space(ctx, "clients", node)
	if err != nil {
		return err
	}
	// Deploy on another node, because exec cannot reach a pod without its kubelet.
	if err := s.deployOn(ctx, node, "web", b.Others(node)[0]); err != nil {
		return err
	}
	if err := b.Stop(ctx, node); err != nil {
		return err
	}
	if out, err := b.Kubectl(ctx, node, "get", "nodes"); err == nil {
		return fmt.Errorf("the API of %s answers without its daemon: %s", node, out)
	}
	began := time.Now()
	out, err := b.on(ctx, node, nil, "moot", "kubectl", "get", "nodes", "-o", "name")
	if err != nil {
		return err
	}
	b.Printf("without a daemon on %s, kubectl there answered after %s", node, seconds(time.Since(began)))
	if got := len(strings.Fields(out)); got != len(b.Nodes) {
		return fmt.Errorf("%d of %d nodes: %s", got, len(b.Nodes), out)
	}
	if out, err = b.on(ctx, node, nil, "kubectl", "-n", s.name, "exec", "deployment/web", "--", "/web", "echo", "good day"); err != nil || out != "good day" {
		return fmt.Errorf("exec without a daemon says %q, %w", out, err)
	}
	if err := s.end(ctx, b.Others(node)[0]); err != nil {
		return err
	}
	return b.apiName(ctx, node, "api.example.org")
}

// apiName starts a stopped node with a name for the API.
func (b *Bed) apiName(ctx context.Context, node, name string) error {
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
		err := b.eventually(ctx, other+" is trusted as "+name, func(ctx context.Context) error { return b.askByName(ctx, other, name) })
		if err != nil {
			return err
		}
	}
	b.Printf("%s after %s started with a name for the API, all members were trusted by it", seconds(time.Since(began)), node)
	return b.waitConverged(ctx)
}

// askByName sends a request to a node's API under a host name.
func (b *Bed) askByName(ctx context.Context, node, name string) error {
	addr, err := b.Addr(node)
	if err != nil {
		return err
	}
	_, err = b.on(ctx, node, nil, "kubectl", "--server=https://"+net.JoinHostPort(addr.String(), "6443"), "--tls-server-name="+name, "get", "--raw=/readyz")
	return err
}
