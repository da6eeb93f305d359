package net

import (
	"context"
	"fmt"

	"github.com/mootkube/moot/node/health"
	"github.com/mootkube/moot/node/net/firewall"
)

func (c *Config) pods() firewall.Pods {
	return firewall.Pods{Networks: c.ClusterCIDRs, APIPort: c.APIPort}
}

// openFirewall allows pod traffic in the host's firewall, and warns about chains that it cannot
// change.
func (a *Agent) openFirewall(ctx context.Context) error {
	found, err := firewall.Find(ctx, a.cfg.pods())
	var closed []string
	for _, o := range found {
		if err := o.Open(ctx); err != nil {
			closed = append(closed, fmt.Sprintf("the host's firewall drops packets of pods: %s; no rule could be added: %v; to let pods pass: %s", o, err, o.Fix))
			continue
		}
		a.cfg.Log.Info("added firewall rules for pods", "before", o.String())
	}
	if err == nil {
		a.warn(health.FirewallBlocksPods, closed)
	}
	return err
}
