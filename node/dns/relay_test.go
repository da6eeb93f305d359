package dns

import (
	"context"
	"errors"
	stdnet "net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	mdns "github.com/miekg/dns"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes/fake"
)

// inNamespace runs the test again in a child process with a new network namespace. It returns true
// in the child.
func inNamespace(t *testing.T) bool {
	t.Helper()
	const marker = "MOOT_TEST_NAMESPACE"
	if os.Getenv(marker) != "" {
		return true
	}
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
	cmd := exec.CommandContext(t.Context(), "/proc/self/exe", "-test.run=^"+t.Name()+"$", "-test.v")
	cmd.Env = append(os.Environ(), marker+"=1")
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET}
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	return false
}

// A router advertises its link-local address as the nameserver.
func TestNameserverWithZone(t *testing.T) {
	if !inNamespace(t) {
		return
	}
	lo, err := netlink.LinkByName("lo")
	if err != nil {
		t.Fatal(err)
	}
	eth0 := &netlink.Bridge{LinkAttrs: netlink.LinkAttrs{Name: "eth0"}}
	router, err := netlink.ParseAddr("fe80::1/64")
	if err != nil {
		t.Fatal(err)
	}
	router.Flags = unix.IFA_F_NODAD
	if err := errors.Join(netlink.LinkSetUp(lo), netlink.LinkAdd(eth0), netlink.LinkSetUp(eth0), netlink.AddrAdd(eth0, router)); err != nil {
		t.Fatal(err)
	}
	packets, err := stdnet.ListenPacket("udp", "[fe80::1%eth0]:53")
	if err != nil {
		t.Fatal(err)
	}
	streams, err := stdnet.Listen("tcp", "[fe80::1%eth0]:53")
	if err != nil {
		t.Fatal(err)
	}
	for _, s := range []*mdns.Server{{PacketConn: packets}, {Listener: streams}} {
		s.Handler = mdns.HandlerFunc(func(w mdns.ResponseWriter, q *mdns.Msg) {
			m := new(mdns.Msg).SetReply(q)
			m.Answer = records(t, "web.test. A 192.0.2.8")
			_ = w.WriteMsg(m)
		})
		go func() { _ = s.ActivateAndServe() }()
	}

	dir := t.TempDir()
	conf := filepath.Join(dir, "resolv.conf")
	if err := os.WriteFile(conf, []byte("nameserver fe80::1%eth0\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	cfg := DefaultConfig()
	cfg.NodeName, cfg.Listen, cfg.StateDir = "n1", []netip.Addr{netip.MustParseAddr("127.0.0.1")}, dir
	cfg.ResolvConf = []string{conf}
	client := fake.NewClientset(&corev1.ConfigMap{
		ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: configName},
		Data:       map[string]string{"Corefile": ".:5353 {\n forward . /etc/resolv.conf\n}\n"},
	})
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() {
		done <- (&Server{cfg: cfg, client: client, port: 5353, relays: relays{}}).Run(ctx, nil)
	}()
	for _, network := range []string{"udp", "tcp"} {
		var answer *mdns.Msg
		for deadline := time.Now().Add(time.Minute); ; <-time.After(20 * time.Millisecond) {
			answer, _, err = (&mdns.Client{Net: network}).Exchange(new(mdns.Msg).SetQuestion("web.test.", mdns.TypeA), "127.0.0.1:5353")
			if err == nil || time.Now().After(deadline) {
				break
			}
		}
		if err != nil || len(answer.Answer) != 1 || answer.Answer[0].(*mdns.A).A.String() != "192.0.2.8" {
			t.Errorf("over %s: %v, %v", network, answer, err)
		}
	}
	cancel()
	if err := <-done; err != nil {
		t.Error(err)
	}
}
