package net

import (
	"io"
	stdnet "net"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/mootkube/moot/node/net/firewall"
)

// firewalls returns the relevant rules of common firewalls.
func firewalls() map[string]string {
	return map[string]string{
		"Open": "true",
		"Ufw": `iptables-nft -P INPUT DROP
			iptables-nft -P FORWARD DROP
			iptables-nft -A INPUT -i lo -j ACCEPT
			iptables-nft -A INPUT -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
			iptables-nft -A INPUT -p tcp -m multiport --dports 22,6443,7443,10250 -j ACCEPT
			iptables-nft -A INPUT -p udp -m multiport --dports 7443,8472 -j ACCEPT
			iptables-nft -A FORWARD -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT`,
		"LastRuleOfIptables": `iptables-nft -A INPUT -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
			iptables-nft -A INPUT -p tcp --dport 22 -j ACCEPT
			iptables-nft -A INPUT -i lo -j ACCEPT
			iptables-nft -A INPUT -j REJECT
			iptables-nft -A FORWARD -j REJECT`,
		"LegacyIptables": `iptables-legacy -P INPUT DROP
			iptables-legacy -A INPUT -i lo -j ACCEPT
			iptables-legacy -A INPUT -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
			iptables-legacy -P FORWARD DROP
			nft 'add table ip other; delete table ip other'`, // legacy iptables sends no change notifications
		"Firewalld": `nft add table inet firewalld
			nft 'add chain inet firewalld filter_INPUT { type filter hook input priority filter + 10; }'
			nft 'add chain inet firewalld filter_FORWARD { type filter hook forward priority filter + 10; }'
			nft 'add rule inet firewalld filter_INPUT ct state established,related accept; add rule inet firewalld filter_INPUT iifname lo accept'
			nft 'add chain inet firewalld zones; add chain inet firewalld public; add rule inet firewalld zones goto public'
			nft 'add rule inet firewalld public reject with icmpx admin-prohibited; add rule inet firewalld filter_INPUT jump zones'
			nft add rule inet firewalld filter_INPUT reject with icmpx admin-prohibited
			nft add rule inet firewalld filter_FORWARD reject with icmpx admin-prohibited`,
		"Nftables": `nft add table inet filter
			nft 'add chain inet filter input { type filter hook input priority filter; policy drop; }'
			nft 'add chain inet filter forward { type filter hook forward priority filter; policy drop; }'
			nft 'add rule inet filter input ct state established,related accept; add rule inet filter input iif lo accept'
			nft 'add rule inet filter input tcp dport { 22, 7443 } accept; add rule inet filter forward ct state established,related accept'
			nft 'add rule inet filter input meta l4proto tcp reject with tcp reset; add rule inet filter input counter reject'`,
		"NftablesNamedAsIptables": `nft add table ip filter
			nft 'add chain ip filter INPUT { type filter hook input priority filter; policy drop; }'
			nft 'add chain ip filter FORWARD { type filter hook forward priority filter; policy drop; }'
			nft 'add rule ip filter INPUT tcp dport { 22, 7443 } accept; add rule ip filter FORWARD ct state vmap { established : accept }'`,
		"NftablesBesideIptables": `iptables-nft -A INPUT -i lo -j ACCEPT
			nft 'add chain ip filter input { type filter hook input priority filter; policy drop; }'
			nft 'add rule ip filter input iifname lo accept'`,
	}
}

// load installs the rules. It skips the test if this machine lacks the required programs.
func load(t *testing.T, rules string) {
	t.Helper()
	for _, program := range []string{"iptables-nft", "iptables-legacy"} {
		if strings.Contains(rules, program) && exec.CommandContext(t.Context(), program, "-S").Run() != nil {
			t.Skipf("%s is not available", program)
		}
	}
	run(t, "sh", "-ec", rules)
}

// TestFirewalls checks that pods reach DNS and each other behind each firewall.
func TestFirewalls(t *testing.T) {
	for name, rules := range firewalls() {
		t.Run(name, func(t *testing.T) {
			if !isolated(t) {
				return
			}
			works, reported := startPods(t)
			eventually(t, "connectivity without a firewall", works)
			before := run(t, "nft", "list", "ruleset")
			load(t, rules) // the firewall starts after the node
			eventually(t, "connectivity behind the firewall", works)
			if after := run(t, "nft", "list", "ruleset"); name == "Open" && after != before {
				t.Errorf("unexpected rules on a host without a firewall:\n%s", after)
			}
			if lines := reported(); len(lines) > 0 {
				t.Errorf("warnings although everything works: %q", lines)
			}
		})
	}
}

// If only its owner may change a firewall, the warning must name the chain and the fix until the
// owner has applied it.
func TestFirewallOfAnOwner(t *testing.T) {
	if !isolated(t) {
		return
	}
	works, reported := startPods(t)
	eventually(t, "connectivity without a firewall", works)
	owner := exec.CommandContext(t.Context(), "nft", "-i")
	commands, err := owner.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := owner.Start(); err != nil {
		t.Fatal(err)
	}
	defer func() { _ = commands.Close(); _ = owner.Wait() }()
	ownerRuns := func(lines string) {
		t.Helper()
		if _, err := io.WriteString(commands, lines); err != nil {
			t.Fatal(err)
		}
	}
	ownerRuns(`add table inet firewalld { flags owner; }
add chain inet firewalld filter_INPUT { type filter hook input priority filter + 10; }
add rule inet firewalld filter_INPUT iifname lo accept
add rule inet firewalld filter_INPUT reject with icmpx admin-prohibited
`)
	eventually(t, "a warning", func() bool { return len(reported()) == 1 })
	line := reported()[0]
	t.Log(line)
	if !strings.Contains(line, "inet firewalld filter_INPUT") || !strings.Contains(line, "firewall-cmd --permanent --zone=trusted --add-source=10.42.0.0/16") {
		t.Errorf("%q does not name the chain and the fix", line)
	}
	if works() {
		t.Error("the firewall blocks nothing, so the test proves nothing")
	}
	ownerRuns("insert rule inet firewalld filter_INPUT ip saddr 10.42.0.0/16 accept\n")
	eventually(t, "connectivity after the fix", works)
	eventually(t, "no warning", func() bool { return len(reported()) == 0 })
}

// TestFirewallCleanup checks that Moot's rules are removed from other programs' chains.
func TestFirewallCleanup(t *testing.T) {
	for name, rules := range firewalls() {
		t.Run(name, func(t *testing.T) {
			inNamespace(t)
			load(t, rules)
			list := func() string {
				rules := run(t, "nft", "list", "ruleset")
				if name == "LegacyIptables" {
					rules += run(t, "iptables-legacy", "-S")
				}
				return rules
			}
			before := list()
			cfg := DefaultConfig()
			cfg.ClusterCIDRs = append(cfg.ClusterCIDRs, cidr("10.42.0.0/16"), cidr("fd42::/48"))
			for range 2 {
				found, err := firewall.Find(t.Context(), cfg.pods())
				if err != nil {
					t.Fatal(err)
				}
				for _, o := range found {
					if err := o.Open(t.Context()); err != nil {
						t.Errorf("%s: %v", o, err)
					}
				}
				cfg.APIPort++ // rules for a different port must be recognized as ours too
			}
			found, err := firewall.Find(t.Context(), firewall.Pods{Networks: cfg.ClusterCIDRs, APIPort: cfg.APIPort - 1})
			if err != nil || len(found) > 0 {
				t.Errorf("still blocked by: %v, %v", found, err)
			}
			if during := list(); name != "Open" && during == before {
				t.Error("no rules were added, so the test proves nothing")
			}
			if err := firewall.Clear(t.Context()); err != nil {
				t.Error(err)
			}
			if after := list(); after != before {
				t.Errorf("rules left behind:\n%s", after)
			}
		})
	}
}

// startPods starts a node with two pods and DNS. works reports whether one pod reaches DNS and the
// other pod. reported returns the agent's firewall warnings.
func startPods(t *testing.T) (works func() bool, reported func() []string) {
	t.Helper()
	pod := startPod(t, "asks", addr("10.42.0.7"))
	startPod(t, "answers", addr("10.42.0.8"))
	a := startNode(t, nil)
	reported = func() (messages []string) {
		for _, c := range a.Conditions() {
			messages = append(messages, c.Message)
		}
		return messages
	}
	dns, err := stdnet.ListenPacket("udp", "10.42.0.1:53")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = dns.Close() })
	go func() {
		buf := make([]byte, 64)
		for {
			n, from, err := dns.ReadFrom(buf)
			if err != nil {
				return
			}
			_, _ = dns.WriteTo(buf[:n], from)
		}
	}()
	works = func() bool {
		return pod(func() error { return ask("10.42.0.1:53") }) == nil &&
			pod(func() error {
				if !answers("10.42.0.8:80") {
					return stdnet.ErrClosed
				}
				return nil
			}) == nil
	}
	return works, reported
}

// ask sends a datagram and waits for the answer.
func ask(target string) error {
	conn, err := stdnet.Dial("udp", target)
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close() }()
	_ = conn.SetDeadline(time.Now().Add(500 * time.Millisecond))
	if _, err := conn.Write([]byte("?")); err != nil {
		return err
	}
	_, err = conn.Read(make([]byte, 8))
	return err
}
