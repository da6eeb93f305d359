package net

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	stdnet "net"
	"net/netip"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/containernetworking/cni/libcni"
	"github.com/containernetworking/cni/pkg/version"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes/fake"

	"github.com/mootkube/moot/node/net/host"
)

// isolated runs the test again in a child process with a new network namespace, and reports whether
// this is the child.
func isolated(t *testing.T) bool {
	t.Helper()
	const inside = "MOOT_TEST_IN_NAMESPACE"
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
	if os.Getenv(inside) != "" {
		return true
	}
	if _, err := exec.LookPath("nft"); err != nil {
		t.Skip(err)
	}
	cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+strings.ReplaceAll(t.Name(), "/", "$/^")+"$", "-test.v")
	cmd.Env = append(os.Environ(), inside+"=1")
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET}
	out, err := cmd.CombinedOutput()
	if err != nil || !strings.Contains(string(out), "--- PASS") {
		t.Fatalf("in the namespace: %v\n%s", err, out)
	}
	t.Logf("%s", out)
	return false
}

func run(t *testing.T, args ...string) string {
	t.Helper()
	out, err := exec.CommandContext(t.Context(), args[0], args[1:]...).CombinedOutput()
	if err != nil {
		t.Fatalf("%q: %v: %s", args, err, out)
	}
	return string(out)
}

// eventually waits for a condition.
func eventually(t *testing.T, what string, holds func() bool) {
	t.Helper()
	deadline := time.Now().Add(30 * time.Second)
	tick := time.NewTicker(20 * time.Millisecond)
	defer tick.Stop()
	for !holds() {
		if time.Now().After(deadline) {
			t.Fatalf("%s: timed out after 30 s\n%s", what, run(t, "nft", "list", "ruleset"))
		}
		<-tick.C
	}
}

// startNode runs an agent for a node n1 with an uplink at 192.0.2.10 until the
// test ends.
func startNode(t *testing.T, change func(*Config)) *Agent {
	t.Helper()
	uplink := &netlink.Bridge{LinkAttrs: netlink.LinkAttrs{Name: "eth0"}}
	lo, err := netlink.LinkByName("lo")
	if err := errors.Join(err, netlink.LinkSetUp(lo), netlink.LinkAdd(uplink),
		netlink.AddrAdd(uplink, &netlink.Addr{IPNet: ipNet(cidr("192.0.2.10/24"))}), netlink.LinkSetUp(uplink)); err != nil {
		t.Fatal(err)
	}
	cfg := DefaultConfig()
	cfg.NodeName, cfg.NodeIPs, cfg.ClusterCIDRs = "n1", []netip.Addr{addr("192.0.2.10")}, []netip.Prefix{cidr("10.42.0.0/16")}
	cfg.CNIConfFile, cfg.RuntimeConfDir, cfg.CNICacheDir = t.TempDir()+"/10-moot.conflist", t.TempDir(), t.TempDir()
	cfg.Log = slog.New(slog.NewTextHandler(t.Output(), nil))
	if change != nil {
		change(&cfg)
	}
	client := fake.NewClientset(&corev1.Node{
		ObjectMeta: metav1.ObjectMeta{Name: "n1"},
		Spec:       corev1.NodeSpec{PodCIDR: "10.42.0.0/24", PodCIDRs: []string{"10.42.0.0/24"}},
		Status:     corev1.NodeStatus{Addresses: []corev1.NodeAddress{{Type: corev1.NodeInternalIP, Address: "192.0.2.10"}}},
	})
	a := &Agent{cfg: cfg, client: client, lastPaths: map[netip.Addr]nodePath{}}
	a.encryptor = newEncryptor(&a.cfg)
	ctx, cancel := context.WithCancel(t.Context())
	ended, ready := make(chan error, 1), make(chan struct{})
	go func() { ended <- a.Run(ctx, func(Network) { close(ready) }) }()
	t.Cleanup(func() {
		cancel()
		if err := <-ended; err != nil {
			t.Error(err)
		}
	})
	select {
	case <-ready:
	case <-time.After(30 * time.Second):
		t.Fatal("no pod network")
	}
	return a
}

// startPod connects a pod as the plugin does. The pod answers "pod" on port 80. The returned
// function runs code in its namespace.
func startPod(t *testing.T, container string, ip netip.Addr) func(func() error) error {
	t.Helper()
	outer := &netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: host.InterfaceName(container, "eth0")}, PeerName: "inner"}
	if err := netlink.LinkAdd(outer); err != nil {
		t.Fatal(err)
	}
	inner, err := netlink.LinkByName("inner")
	if err != nil {
		t.Fatal(err)
	}
	thread, moved, done := make(chan int), make(chan struct{}), make(chan error)
	gateway := addr("10.42.0.1")
	go func() {
		runtime.LockOSThread() // never unlocked
		err := unix.Unshare(unix.CLONE_NEWNET)
		thread <- unix.Gettid()
		<-moved
		lo, lookup := netlink.LinkByName("lo")
		err = errors.Join(err, lookup, netlink.LinkSetUp(lo), netlink.AddrAdd(inner, &netlink.Addr{IPNet: ipNet(netip.PrefixFrom(ip, 32))}),
			netlink.LinkSetUp(inner),
			netlink.RouteAdd(&netlink.Route{LinkIndex: inner.Attrs().Index, Dst: ipNet(netip.PrefixFrom(gateway, 32)), Scope: netlink.SCOPE_LINK}),
			netlink.RouteAdd(&netlink.Route{LinkIndex: inner.Attrs().Index, Gw: gateway.AsSlice()}))
		l, listenErr := stdnet.Listen("tcp", ":80")
		done <- errors.Join(err, listenErr)
		for listenErr == nil {
			conn, err := l.Accept()
			if err != nil {
				return
			}
			_, _ = io.WriteString(conn, "pod")
			_ = conn.Close()
		}
	}()
	ns, err := os.Open(fmt.Sprintf("/proc/self/task/%d/ns/net", <-thread))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = ns.Close() })
	if err := errors.Join(netlink.LinkSetNsFd(inner, int(ns.Fd())), netlink.LinkSetUp(outer),
		netlink.AddrAdd(outer, &netlink.Addr{IPNet: ipNet(netip.PrefixFrom(gateway, 32))}),
		netlink.RouteReplace(&netlink.Route{LinkIndex: outer.Attrs().Index, Dst: ipNet(netip.PrefixFrom(ip, 32)), Scope: netlink.SCOPE_LINK}),
	); err != nil {
		t.Fatal(err)
	}
	close(moved)
	if err := <-done; err != nil {
		t.Fatal(err)
	}
	return func(f func() error) error {
		done := make(chan error)
		go func() {
			runtime.LockOSThread() // never unlocked
			err := unix.Setns(int(ns.Fd()), unix.CLONE_NEWNET)
			if err == nil {
				err = f()
			}
			done <- err
		}()
		return <-done
	}
}

// pluginThatGave is a fake plugin that returns a fixed pod address.
type pluginThatGave struct{ ip netip.Addr }

func (p pluginThatGave) ExecPlugin(context.Context, string, []byte, []string) ([]byte, error) {
	return fmt.Appendf(nil, `{"cniVersion":"1.1.0","ips":[{"address":"%s/32","gateway":"10.42.0.1"}]}`, p.ip), nil
}

func (pluginThatGave) FindInPath(plugin string, _ []string) (string, error) { return plugin, nil }

func (pluginThatGave) Decode(data []byte) (version.PluginInfo, error) {
	return new(version.PluginDecoder).Decode(data)
}

// note makes CNI's library cache the container runtime's request.
func note(t *testing.T, cacheDir, container string, ip netip.Addr, capabilities map[string]any) {
	t.Helper()
	list, err := libcni.ConfListFromBytes([]byte(`{"cniVersion":"1.1.0","name":"moot","plugins":[{"type":"moot"}]}`))
	if err != nil {
		t.Fatal(err)
	}
	_, err = libcni.NewCNIConfigWithCacheDir(nil, cacheDir, pluginThatGave{ip}).AddNetworkList(t.Context(), list,
		&libcni.RuntimeConf{ContainerID: container, NetNS: "/none", IfName: "eth0", CapabilityArgs: capabilities})
	if err != nil {
		t.Fatal(err)
	}
}

func answers(target string) bool {
	conn, err := stdnet.DialTimeout("tcp", target, time.Second)
	if err != nil {
		return false
	}
	defer func() { _ = conn.Close() }()
	_ = conn.SetDeadline(time.Now().Add(time.Second))
	text, _ := io.ReadAll(conn)
	return string(text) == "pod"
}

// TestFirewallReload flushes all rules, as a reload of the host's firewall does, and checks that
// Moot's come back. The host port's rules were missing from the start.
func TestFirewallReload(t *testing.T) {
	if !isolated(t) {
		return
	}
	cache := t.TempDir()
	pod := addr("10.42.0.7")
	startPod(t, "web", pod)
	// The keys are spelled as containerd spells them. A deleted pod has left its cache entry
	// behind.
	ports := []map[string]any{{"HostPort": 8080, "ContainerPort": 80, "Protocol": "TCP", "HostIP": ""}}
	note(t, cache, "web", pod, map[string]any{"portMappings": ports})
	note(t, cache, "gone", addr("10.42.0.8"), map[string]any{"portMappings": ports})
	startNode(t, func(c *Config) { c.CNICacheDir = cache })
	open := func() bool { return answers("192.0.2.10:8080") && answers("127.0.0.1:8080") }
	eventually(t, "host port of a pod that started before the agent", open)
	before := run(t, "nft", "list", "ruleset")
	if !strings.Contains(before, "masquerade") || !strings.Contains(before, "guard") || strings.Contains(before, "10.42.0.8") {
		t.Fatalf("rules:\n%s", before)
	}
	for _, reload := range []string{
		"flush ruleset",
		"delete table ip " + host.Table,
		"flush chain ip " + host.Table + " hostports",
		"flush chain ip " + host.Table + " guard",
		"flush chain ip " + host.Table + " leaving",
	} {
		begin := time.Now()
		run(t, "nft", reload)
		eventually(t, reload, func() bool { return run(t, "nft", "list", "ruleset") == before })
		t.Logf("%s: all rules restored after %v", reload, time.Since(begin).Round(time.Millisecond))
		eventually(t, "host port after "+reload, open)
	}
}
