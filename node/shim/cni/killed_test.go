package cni

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/mootkube/moot/node/net/host"
)

// addKilled runs an ADD and kills it after a delay. It reports whether the ADD was still running.
func (l *lab) addKilled(id, config string, after time.Duration) bool {
	l.t.Helper()
	self, err := os.Executable()
	if err != nil {
		l.t.Fatal(err)
	}
	cmd := exec.Command("ip", "netns", "exec", l.node, self)
	cmd.Stdin = strings.NewReader(config)
	cmd.Env = append(os.Environ(), "CNI_COMMAND=ADD", "CNI_PATH=/nowhere",
		"CNI_CONTAINERID="+id, "CNI_NETNS=/run/netns/"+id, "CNI_IFNAME=eth0")
	if err := cmd.Start(); err != nil { // ip netns exec replaces itself with the plugin
		l.t.Fatal(err)
	}
	kill := time.AfterFunc(after, func() { _ = cmd.Process.Kill() })
	defer kill.Stop()
	err = cmd.Wait()
	exit, ok := errors.AsType[*exec.ExitError](err)
	if err != nil && (!ok || exit.Sys().(syscall.WaitStatus).Signal() != syscall.SIGKILL) {
		l.t.Fatalf("ADD %s: %v", id, err)
	}
	return err != nil
}

// TestKilled kills the plugin at many points of an ADD. Half of the sandboxes then get a DEL, as
// when the plugin fails. The other half get none, as when the runtime dies with the plugin.
func TestKilled(t *testing.T) {
	l := newLab(t)
	warm := l.node + "-warm"
	begin := time.Now()
	l.add(warm, l.config)
	whole := time.Since(begin)
	config := l.withPorts(
		PortMapping{HostPort: 8000, ContainerPort: 80, Protocol: "TCP"},
		PortMapping{HostPort: 8001, ContainerPort: 80, Protocol: "UDP"})
	const tries = 40
	killed, partly := 0, 0
	for i := range tries {
		id := fmt.Sprintf("%s-k%d", l.node, i)
		l.addNS(id)
		if l.addKilled(id, config, whole*time.Duration(i+1)/tries) {
			killed++
		}
		if len(l.reserved()) > 2 {
			partly++
		}
		if i%2 == 0 {
			if _, err := l.call("DEL", id, config); err != nil {
				t.Error(err)
			}
			if n := len(l.reserved()); i == 0 && n != 2 {
				t.Errorf("%d addresses allocated after DEL, want 2", n)
			}
		}
	}
	t.Logf("%d of %d were killed before finishing, %d of them with addresses allocated", killed, tries, partly)
	if killed == 0 || partly == 0 {
		t.Error("the plugin was never killed midway")
	}
	// A plugin that died after creating an address file, but before writing to it.
	if err := os.WriteFile(filepath.Join(l.dataDir(), "moot", "10.42.7.200"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	late := l.node + "-late"
	l.add(late, config) // frees that address
	valid := l.with("cni.dev/valid-attachments", []map[string]string{
		{"containerID": warm, "ifname": "eth0"}, {"containerID": late, "ifname": "eth0"},
	})
	for range 2 {
		if _, err := l.call("GC", "", valid); err != nil {
			t.Fatal(err)
		}
	}
	if reserved := l.reserved(); len(reserved) != 4 {
		t.Errorf("allocated after GC: %q, want two addresses each for %s and %s", reserved, warm, late)
	}
	if links := l.sh("ip -n %s -o link show type veth", l.node); strings.Count(links, "\n") != 3 {
		t.Errorf("interfaces after GC, want \"wire\", %s and %s:\n%s", host.InterfaceName(warm, "eth0"), host.InterfaceName(late, "eth0"), links)
	}
	for _, id := range []string{warm, late} {
		if _, err := l.call("DEL", id, config); err != nil {
			t.Error(err)
		}
	}
	l.wantClean()
}

// TestCheckFindsDamage damages a sandbox in every way that CHECK looks for.
func TestCheckFindsDamage(t *testing.T) {
	l := newLab(t)
	pod := l.node + "-pod"
	defer func() { l.t = t }()
	config := l.withPorts(PortMapping{HostPort: 8000, ContainerPort: 80, Protocol: "TCP"})
	for what, damage := range map[string]string{
		"pod address":  "ip -n POD addr del 10.42.7.2/32 dev eth0",
		"pod route":    "ip -n POD -6 route del default",
		"host route":   "ip -n NODE route del 10.42.7.2",
		"interface":    "ip -n NODE link del VETH",
		"host ports":   "ip netns exec NODE nft flush chain ip moot_cni hostports",
		"masquerading": "ip netns exec NODE nft flush chain ip6 moot_cni leaving",
	} {
		t.Run(what, func(t *testing.T) {
			l.t = t
			l.addNS(pod)
			out, err := l.call("ADD", pod, config)
			if err != nil {
				t.Fatal(err)
			}
			checked := with(t, config, "prevResult", json.RawMessage(out))
			if _, err := l.call("CHECK", pod, checked); err != nil {
				t.Errorf("CHECK before the damage: %v", err)
			}
			l.sh("%s", strings.NewReplacer("POD", pod, "NODE", l.node, "VETH", host.InterfaceName(pod, "eth0")).Replace(damage))
			if _, err := l.call("CHECK", pod, checked); err == nil {
				t.Error("CHECK did not detect the damage")
			}
			if _, err := l.call("DEL", pod, config); err != nil {
				t.Error(err)
			}
			l.sh("ip netns del %s", pod)
			l.sh("rm -f %s/moot/last_reserved_ip.*", l.dataDir()) // reuse the same address
		})
	}
}
