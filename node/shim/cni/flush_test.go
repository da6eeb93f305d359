package cni

import (
	"strings"
	"testing"
)

// A reload of the host's firewall removes all nftables tables. Even then, and with no daemon
// running, a pod with a host port must not reach servers on the node's 127.0.0.1.
func TestLoopbackProtectedAfterFlush(t *testing.T) {
	l := newLab(t)
	pod := l.node + "-pod"
	config := l.withPorts(PortMapping{HostPort: 8000, ContainerPort: 80, Protocol: "tcp"})
	l.add(pod, config)
	l.sh("ip netns exec %s nft flush ruleset", l.node)
	routed := l.sh("ip netns exec %s sh -c 'cat /proc/sys/net/ipv4/conf/veth*/route_localnet'", l.node)
	if !strings.Contains(routed, "1") {
		t.Fatalf("loopback addresses are not routed, so the test would prove nothing: %q", routed)
	}
	l.wantLoopbackProtected(pod)
	if _, err := l.call("DEL", pod, config); err != nil {
		t.Error(err)
	}
}
