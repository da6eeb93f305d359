package node

import (
	"context"
	"time"

	"github.com/mootkube/moot/node/dns"
	"github.com/mootkube/moot/node/pki"
	"github.com/mootkube/moot/node/volume"
)

// The timeout for writing the objects that the daemon's components need, and the delay before a
// retry.
const (
	objectsWithin = 15 * time.Second
	objectsRetry  = 5 * time.Second
)

// objectsComponent creates the API objects that the daemon's components need. Startup waits for the
// first attempt only, and retries continue in the background: a webhook whose pod is down, perhaps
// on this node, may reject the writes.
func (n *Node) objectsComponent(keys *pki.Bundle) component {
	return component{name: "cluster objects", stopWithin: quickStop, run: func(ctx context.Context, ready func()) error {
		for {
			attempt, cancel := context.WithTimeout(ctx, objectsWithin)
			err := n.ensureObjects(attempt, keys)
			cancel()
			ready()
			if err == nil {
				<-ctx.Done()
				return nil
			}
			n.log.Warn("could not update the objects for DNS and volumes; retrying", "err", err)
			if !sleep(ctx, objectsRetry) {
				return nil
			}
		}
	}}
}

// ensureObjects creates or updates the objects for volumes, DNS and pod security.
func (n *Node) ensureObjects(ctx context.Context, keys *pki.Bundle) error {
	client, err := adminClient(keys)
	if err != nil {
		return err
	}
	if err := volume.Ensure(ctx, client); err != nil {
		return err
	}
	if err := dns.Ensure(ctx, client, dns.Objects(n.cfg.dnsServiceIPs(), n.cfg.ClusterDomain)); err != nil {
		return err
	}
	return n.ensurePodSecurity(ctx, client)
}
