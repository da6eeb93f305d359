package node

import (
	"context"
	"fmt"
	"path/filepath"
	"time"

	"github.com/mootkube/moot/gossip/wake"
	"github.com/mootkube/moot/node/api"
	"github.com/mootkube/moot/node/datadir"
	"github.com/mootkube/moot/node/pki"
)

const (
	certificateInterval = 24 * time.Hour
	certificateRetry    = time.Hour
	// certificateWarn is how long before its expiry the user is warned about a certificate that is
	// not renewed automatically.
	certificateWarn = 30 * 24 * time.Hour
)

// certificateComponent renews this node's certificates while the daemon runs; their users reload
// them. It touches no file until a renewal is due, because users may have changed the admin
// kubeconfig or its permissions.
func (n *Node) certificateComponent(m *datadir.Membership) component {
	return component{name: "certificates", stopWithin: quickStop, run: func(ctx context.Context, ready func()) error {
		ready() // they were valid at startup
		failed := false
		for next := certificateInterval; wake.Sleep(ctx, next); {
			next = certificateInterval
			if !failed && !pki.RenewalDue(n.cfg.PKIDir(), time.Now()) {
				continue
			}
			keys, err := n.issueKeys(m)
			if failed = err != nil; failed {
				n.log.Warn("could not renew certificates; retrying", "err", err)
				next = certificateRetry
				continue
			}
			for _, issued := range keys.Issued {
				n.log.Info("renewed", "file", issued.File, "why", issued.Why)
			}
		}
		return nil
	}}
}

// warnExpiring returns a warning with advice for each certificate that expires soon. started is the
// daemon's start time.
func warnExpiring(dir string, started, now time.Time) []string {
	soon := now.Add(certificateWarn)
	var lines []string
	warn := func(name string, at time.Time, advice string) {
		lines = append(lines, fmt.Sprintf("%s expires on %s: %s", name, at.Format(time.DateOnly), advice))
	}
	expiring, err := pki.Expiring(dir, soon)
	if err != nil {
		lines = append(lines, fmt.Sprintf("cannot check when certificates expire: %v", err))
	}
	for _, e := range expiring {
		path, advice := filepath.Join(dir, e.File), "it could not be renewed; see the daemon's log"
		switch {
		case e.File == pki.PeersFile:
			advice = "run moot keys rotate on one node"
		case e.Authority:
			advice = "renew it on all nodes, see https://github.com/mootkube/moot/blob/main/docs/security.md#renew-the-kubernetes-cas"
		}
		warn(path, e.At, advice)
	}
	// Certificates use wall-clock time, so strip the monotonic reading.
	if at := started.Round(0).Add(api.RunsFor); at.Before(soon) {
		warn("a certificate inside the API server", at, "restart this node's daemon")
	}
	return lines
}
