package node

import (
	"context"
	"fmt"
	"path/filepath"
	"time"

	"github.com/mootkube/moot/gossip/wake"
	"github.com/mootkube/moot/node/api"
	"github.com/mootkube/moot/node/control"
	"github.com/mootkube/moot/node/datadir"
	"github.com/mootkube/moot/node/health"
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

// checkCertificates reports the certificates that expire soon, and notes the first expiry in s.
func checkCertificates(s *control.Status, dir string, now time.Time) (found []health.Condition) {
	// Certificates use wall-clock time, so strip the monotonic reading.
	inside := s.Started.Round(0).Add(api.RunsFor)
	s.CertificatesExpire = inside
	warn := func(name string, at time.Time, advice string) {
		if at.Before(s.CertificatesExpire) {
			s.CertificatesExpire = at
		}
		if at.Before(now.Add(certificateWarn)) {
			found = append(found, health.New(health.CertificateExpiring, name, name+" expires on "+at.Format(time.DateOnly)).WithRemedy(advice))
		}
	}
	expiring, err := pki.Expiring(dir, now.AddDate(100, 0, 0))
	if err != nil {
		found = health.Each(health.CertificateExpiring, fmt.Sprintf("cannot check when certificates expire: %v", err))
	}
	for _, e := range expiring {
		path, advice := filepath.Join(dir, e.File), "it could not be renewed; see the daemon's log"
		switch {
		case e.File == pki.PeersFile:
			advice = "run moot keys rotate on one node"
		case e.Authority:
			advice = "renew it on all nodes, see \"Renew the Kubernetes CAs\" in docs/security.md"
		}
		warn(path, e.At, advice)
	}
	warn("a certificate inside the API server", inside, "restart this node's daemon")
	return found
}
