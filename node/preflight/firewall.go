package preflight

import (
	"context"
	"strings"
	"time"

	"github.com/mootkube/moot/node/config"
	"github.com/mootkube/moot/node/net"
	"github.com/mootkube/moot/node/net/firewall"
)

const firewallWithin = 10 * time.Second // iptables waits for a lock that other programs may hold

// checkFirewall is the host check that lists the firewall chains that drop pod traffic.
func checkFirewall(cfg config.Config) Finding {
	f := Finding{Name: "firewall", Severity: OK, Detail: "lets pods pass"}
	if cfg.Network == net.ModeNone {
		f.Detail = "not checked: another program manages the pod network"
		return f
	}
	ctx, cancel := context.WithTimeout(context.Background(), firewallWithin)
	defer cancel()
	found, err := firewall.Find(ctx, firewall.Pods{Networks: cfg.ClusterCIDR.All(), APIPort: cfg.APIPort})
	if err != nil {
		f.Severity, f.Detail, f.Hint = Warn, err.Error(), "run it as root"
		return f
	}
	var opened, closed, fixes []string
	for _, o := range found {
		if o.Opens() {
			opened = append(opened, o.String())
		} else {
			closed, fixes = append(closed, o.String()), append(fixes, o.Fix)
		}
	}
	switch {
	case len(closed) > 0:
		f.Severity, f.Detail, f.Hint = Warn, "drops packets of pods: "+strings.Join(closed, ", "), strings.Join(fixes, "; ")
	case len(opened) > 0:
		f.Detail = "a running node adds rules for pods to " + strings.Join(opened, ", ")
	}
	return f
}
