package harness

import (
	"context"
	_ "embed" // the manifest
	"net"
	"time"

	"github.com/mootkube/moot/testbed/caller"
)

// webPort is where every node serves the web service.
const webPort = "30080"

//go:embed web.yaml
var webManifest string

// WebManifest is a web service with six replicas, deployment/web, on port 30080 of all nodes.
func WebManifest() string { return webManifest }

// WebClients returns external clients of the web service that know all nodes. They call note for
// each request.
func (b *Bed) WebClients(note func(began time.Time, answer caller.Answer, err error)) (*caller.Crowd, error) {
	c := &caller.Crowd{Note: note, Dial: func(ctx context.Context, network, addr string) (net.Conn, error) {
		return b.Dial(ctx, "", network, addr)
	}}
	for _, node := range b.Nodes {
		addr, err := b.Addr(node)
		if err != nil {
			return nil, err
		}
		c.Addresses = append(c.Addresses, net.JoinHostPort(addr.String(), webPort))
	}
	return c, nil
}
