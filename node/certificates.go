package node

import (
	"context"
	"fmt"
	"path/filepath"
	"time"

	"github.com/mootkube/moot/node/api"
	"github.com/mootkube/moot/node/pki"
)

const (
	certificateLook  = 24 * time.Hour
	certificateRetry = time.Hour
	// certificateWarn is how long before its end the user is told of a certificate
	// that is not renewed by itself.
	certificateWarn = 30 * 24 * time.Hour
)

// certificatePart renews this node's certificates while the daemon runs. Who uses
// them reads them again. Until one is due it leaves all files alone: users may have
// changed the administrator's kubeconfig, or who can read it.
func (n *Node) certificatePart(m *membership) part {
	return part{name: "certificates", stopWithin: quickStop, run: func(ctx context.Context, ready func()) error {
		ready() // they were good when the daemon started
		failed := false
		for next := certificateLook; pause(ctx, next); {
			next = certificateLook
			if !failed && !pki.RenewalDue(n.cfg.pkiDir(), time.Now()) {
				continue
			}
			keys, err := n.issueKeys(m)
			if failed = err != nil; failed {
				n.log.Warn("certificates could not be renewed, trying again", "err", err)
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

// warnExpiring names the certificates that expire soon and what to do, for a daemon
// that started at a time.
func warnExpiring(dir string, started, now time.Time) []string {
	soon := now.Add(certificateWarn)
	var lines []string
	warn := func(name string, at time.Time, advice string) {
		lines = append(lines, fmt.Sprintf("%s expires on %s: %s", name, at.Format(time.DateOnly), advice))
	}
	expiring, err := pki.Expiring(dir, soon)
	if err != nil {
		lines = append(lines, fmt.Sprintf("it is not known when certificates expire: %v", err))
	}
	for _, e := range expiring {
		path, advice := filepath.Join(dir, e.File), "it could not be renewed; the daemon's log says why"
		switch {
		case e.File == pki.PeersFile:
			advice = "run moot keys rotate on one node"
		case e.Authority:
			advice = "renew it on all nodes, see https://github.com/mootkube/moot/blob/main/docs/CERTIFICATES.md"
		}
		warn(path, e.At, advice)
	}
	// Wall clocks, as certificates have them.
	if at := started.Round(0).Add(api.RunsFor); at.Before(soon) {
		warn("a certificate inside the API server", at, "restart this node's daemon")
	}
	return lines
}
