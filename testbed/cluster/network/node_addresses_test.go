package network

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/mootkube/moot/testbed/harness"
)

const (
	// movedWithin is how long a node may take to be Ready at another address.
	movedWithin = time.Minute
	// keptFor is longer than a daemon waits before it gives up an address.
	keptFor = 25 * time.Second
)

// Addresses changes the nodes' addresses in several realistic ways. Each time it waits until they
// form one cluster and the API servers reach all kubelets. The daemons detect their own addresses,
// and are configured with a proxy that refuses connections.
func Addresses(ctx context.Context, b *harness.Bed) error {
	s, err := openShop(ctx, b, 1, 1)
	if err != nil {
		return err
	}
	if _, err := s.expose(ctx, "web", "web", corev1.ServiceTypeClusterIP, nil); err != nil {
		return err
	}
	m := &moving{shop: s}
	return b.CheckInOrder(ctx, []harness.Check{
		{What: "all get other addresses while they are off", Try: m.carried},
		{What: "every API server to every pod, with a proxy", Try: s.proxied},
		{What: "every API server to a webhook, with a proxy", Try: s.hooked},
		{What: "a running node gets another address", Try: m.renewed},
		{What: "the default route moves to another interface", Try: m.rerouted},
	})
}

// moving is a cluster whose nodes get other addresses.
type moving struct{ *shop }

// readdress gives the i-th node a new address that no machine has used.
func (m *moving) readdress(i, round int) error {
	node := m.Nodes[i]
	before, err := m.Addr(node)
	if err != nil {
		return err
	}
	to := before.As4()
	to[3] = byte(100 + 20*round + i)
	m.ForgetClients()
	return m.Readdress(node, netip.AddrFrom4(to))
}

// readyAt returns an error unless via reports the node as Ready at its address.
func readyAt(ctx context.Context, b *harness.Bed, via, node string) error {
	addr, err := b.Addr(node)
	if err != nil {
		return err
	}
	out, err := b.Kubectl(ctx, via, "get", "node", node, "-o",
		`jsonpath={.status.addresses[?(@.type=="InternalIP")].address} {.status.conditions[?(@.type=="Ready")].status}`)
	if want := addr.String() + " True"; err == nil && out != want {
		err = fmt.Errorf("%s is %q, want %q", node, out, want)
	}
	return err
}

// together waits until all are one cluster, each is Ready at its address, and every
// API server reaches every kubelet.
func (m *moving) together(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, movedWithin)
	defer cancel()
	if err := m.WaitConverged(ctx); err != nil {
		return err
	}
	for _, via := range m.Nodes {
		err := m.Eventually(ctx, "all Ready and their logs readable on "+via, func(ctx context.Context) error {
			var errs []error
			for _, node := range m.Nodes {
				errs = append(errs, readyAt(ctx, m.Bed, via, node))
			}
			_, err := m.Kubectl(ctx, via, "-n", m.Name, "logs", "--tail=1", "--prefix", "--max-log-requests=20", "-l", "app=web")
			return errors.Join(append(errs, err)...)
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// carried moves the whole cluster, so no member knows another's address and each prints advice.
// Then all other nodes are given the first node's address.
func (m *moving) carried(ctx context.Context) (string, error) {
	if err := m.Stop(ctx, m.Nodes...); err != nil {
		return "", err
	}
	proxy := "http://" + m.machine.Addr.String() + ":3128" // nobody listens there
	// Use the testbed's flags, except --node-ip.
	err := m.UseDaemon("/usr/bin/env", "HTTPS_PROXY="+proxy, "HTTP_PROXY="+proxy, "sh", "-c", `exec moot up "$1" "$2" "$3" "$4"`, "moot")
	if err != nil {
		return "", err
	}
	for i := range m.Nodes {
		if err := m.readdress(i, 0); err != nil {
			return "", err
		}
	}
	if err := m.Start(ctx, m.Nodes...); err != nil {
		return "", err
	}
	for _, node := range m.Nodes {
		err := m.Eventually(ctx, node+" says what to do", func(ctx context.Context) error {
			s, err := m.Membership(ctx, node)
			if err == nil && s.Advice == "" {
				err = errors.New("it says nothing")
			}
			return err
		})
		if err != nil {
			return "", err
		}
	}
	first, err := m.Addr(m.Nodes[0])
	if err != nil {
		return "", err
	}
	others := m.Nodes[1:]
	for _, node := range others {
		if _, err := m.On(ctx, node, nil, "sh", "-ec", fmt.Sprintf("mkdir -p /etc/moot; echo 'join: %s:7443' >/etc/moot/config.yaml", first)); err != nil {
			return "", err
		}
	}
	if err := m.Stop(ctx, others...); err != nil {
		return "", err
	}
	began := time.Now()
	if err := m.Start(ctx, others...); err != nil {
		return "", err
	}
	err = m.together(ctx)
	return "one cluster, all Ready, " + harness.Seconds(time.Since(began)) + " after the others were started with --join", err
}

// renewed simulates a router that has lost a machine's DHCP lease and assigns another address.
func (m *moving) renewed(ctx context.Context) (string, error) {
	if err := m.readdress(1, 1); err != nil {
		return "", err
	}
	began := time.Now()
	limited, cancel := context.WithTimeout(ctx, movedWithin)
	defer cancel()
	err := m.Eventually(limited, "Ready at its new address", func(ctx context.Context) error { return readyAt(ctx, m.Bed, m.Nodes[0], m.Nodes[1]) })
	if err != nil {
		return "", err
	}
	took := time.Since(began)
	return "Ready there after " + harness.Seconds(took), m.together(ctx)
}

// rerouted adds a second interface that takes over the default route.
func (m *moving) rerouted(ctx context.Context) (string, error) {
	node, via := m.Nodes[2], m.Nodes[0]
	_, err := m.On(ctx, node, nil, "sh", "-ec", `
		ip link add eth1 type bridge
		ip link set eth1 up
		ip addr add 198.51.100.7/24 dev eth1
		ip route replace default via 198.51.100.1 dev eth1`)
	if err != nil {
		return "", err
	}
	stays := func(ctx context.Context) error { return readyAt(ctx, m.Bed, via, node) }
	if err := m.Holds(ctx, keptFor, "the address stays", stays); err != nil {
		return "", err
	}
	if err := m.Stop(ctx, node); err != nil {
		return "", err
	}
	if err := m.Start(ctx, node); err != nil {
		return "", err
	}
	return node + " kept its address, also over a restart", m.together(ctx)
}
