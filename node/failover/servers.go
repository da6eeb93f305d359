package failover

import (
	"net/netip"
	"os"
	"strings"
)

// File returns the path of the API server list that belongs to a node's kubeconfig.
func File(kubeconfig string) string { return kubeconfig + ".servers" }

// Format returns the content of the file: one address per line. The first is this node's own, as in
// the kubeconfig.
func Format(servers []netip.AddrPort) []byte {
	var text strings.Builder
	for _, server := range servers {
		text.WriteString(server.String() + "\n")
	}
	return []byte(text.String())
}

// Read returns the API servers that belong to a kubeconfig. It returns nil if the kubeconfig is not
// a node's or the file is unreadable. The client then uses only the kubeconfig.
func Read(kubeconfig string) []netip.AddrPort {
	data, err := os.ReadFile(File(kubeconfig))
	if err != nil {
		return nil
	}
	var servers []netip.AddrPort
	for line := range strings.Lines(string(data)) {
		server, err := netip.ParseAddrPort(strings.TrimSpace(line))
		if err != nil {
			return nil
		}
		servers = append(servers, server)
	}
	return servers
}
