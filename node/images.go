package node

import (
	"context"
	"net"

	"github.com/mootkube/moot/gossip"
	"github.com/mootkube/moot/node/peerimage"
)

// shareImages serves and fetches images on the members' port, if the configuration allows
// it. The embedded runtime gets the exchange from r.images.
func (n *Node) shareImages(r *replica, cfg *gossip.Config) {
	if !n.cfg.PeerImages || n.cfg.externalRuntime() != "" {
		return
	}
	r.images = peerimage.New(peerimage.Config{
		Name: cfg.Name, Log: n.log,
		Peers: func() (names []string) {
			for _, m := range r.agent.Members() {
				if m.State == gossip.StateAlive && !m.Self {
					names = append(names, m.Name)
				}
			}
			return names
		},
		Dial: func(ctx context.Context, member string) (net.Conn, error) {
			return r.agent.Dial(ctx, member, gossip.ProtocolImages)
		},
	})
	cfg.Handlers[gossip.ProtocolImages] = r.images.Serve
}
