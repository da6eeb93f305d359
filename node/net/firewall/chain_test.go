package firewall

import "testing"

// Moot's rules go before the rules that log drops, which ufw has just before its policy, and after
// the administrator's rules for pods.
func TestInsertIndex(t *testing.T) {
	chains := parseListing(`-P FORWARD DROP
-N before
-N after
-N logging
-A FORWARD -j before
-A FORWARD -s 10.42.0.0/16 -d 192.0.2.0/24 -j DROP
-A FORWARD -j after
-A FORWARD -j logging
-A FORWARD -m limit --limit 3/min -j LOG --log-prefix "[BLOCK] "
-A before -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
-A logging -m limit --limit 3/min -j LOG --log-prefix "[BLOCK] "
`)
	last := dropsRest(chains, "FORWARD", 0)
	if at := insertIndex(chains, "FORWARD", last); last != 5 || at != 2 {
		t.Errorf("the final drop is rule %d and ours are inserted at %d, want 5 and 2", last, at)
	}
}

func TestDropsRest(t *testing.T) {
	for listing, want := range map[string]int{
		"-P INPUT ACCEPT\n-A INPUT -p tcp -m tcp --dport 22 -j ACCEPT\n-A INPUT -i eth0 -j DROP\n": -1,
		"-P INPUT DROP\n": 0,
		"-P INPUT DROP\n-A INPUT -i lo -j ACCEPT\n":                                                                                         1,
		"-P INPUT DROP\n-A INPUT -j ACCEPT\n":                                                                                               -1,
		"-P INPUT DROP\n-A INPUT -p tcp -j ACCEPT\n":                                                                                        1,
		"-P INPUT ACCEPT\n-P FORWARD DROP\n-A FORWARD -j DROP\n":                                                                            -1,
		"-P INPUT ACCEPT\n-A INPUT -i lo -j ACCEPT\n-A INPUT -j REJECT --reject-with icmp-host-prohibited\n":                                1,
		"-P INPUT ACCEPT\n-A INPUT -m comment --comment \"all \\\"others\\\"\" -j DROP\n":                                                   0,
		"-P INPUT ACCEPT\n-A INPUT -p icmp -j DROP\n-A INPUT -p tcp -j REJECT --reject-with tcp-reset\n-A INPUT -j REJECT\n":                1,
		"-P INPUT ACCEPT\n-N f2b\n-A INPUT -p tcp -m multiport --dports 22 -j f2b\n-A f2b -s 192.0.2.7/32 -j REJECT\n-A f2b -j RETURN\n":    -1,
		"-P INPUT ACCEPT\n-N f2b\n-A INPUT -j f2b\n-A f2b -s 192.0.2.7/32 -j REJECT\n-A f2b -j RETURN\n":                                    -1,
		"-P INPUT ACCEPT\n-N zones\n-N public\n-A INPUT -i lo -j ACCEPT\n-A INPUT -g zones\n-A zones -j public\n-A public -j REJECT\n":      1,
		"-P INPUT ACCEPT\n-N open\n-A INPUT -g open\n-A INPUT -j DROP\n":                                                                    -1,
		"-P INPUT ACCEPT\n-N loop\n-A INPUT -j loop\n-A loop -j loop\n":                                                                     -1,
		"-P INPUT DROP\n-N log\n-A INPUT -j log\n-A log -m limit --limit 3/min -j LOG --log-prefix \"[DROP] \"\n-A INPUT -i lo -j ACCEPT\n": 2,
	} {
		if got := dropsRest(parseListing(listing), "INPUT", 0); got != want {
			t.Errorf("the final drop is rule %d, want %d:\n%s", got, want, listing)
		}
	}
}
