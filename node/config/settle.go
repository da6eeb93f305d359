package config

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"path/filepath"

	"github.com/mootkube/moot/node/api"
	"github.com/mootkube/moot/node/datadir"
	"github.com/mootkube/moot/node/join"
	"github.com/mootkube/moot/node/kubelet"
	"github.com/mootkube/moot/node/runtime"
	"github.com/mootkube/moot/node/upstreamlog"
	"github.com/mootkube/moot/sched"
)

// Settle completes the settings and returns all their errors, including errors in the arguments of
// upstream components and in the files these name. Both `moot up` and `moot check` call it.
// Settings that it accepts do not fail after the node has joined a cluster.
//
// It writes no files. As side effects it redirects upstream's loggers to log and sets the process's
// feature gates.
func (c *Config) Settle(ctx context.Context, log *slog.Logger) error {
	upstreamlog.Redirect(log)
	errs := []error{c.Complete()}
	settled := *c // a member uses the networks and name from its membership
	m, err := datadir.LoadMembership(c.DataDir)
	switch {
	case err != nil:
		errs = append(errs, err)
	case m != nil && !m.Left:
		errs = append(errs, settled.Adopt(m))
	case m == nil && c.Token != "":
		if _, err := join.ParseToken(c.Token); err != nil {
			errs = append(errs, fmt.Errorf("--token: %w", err))
		}
	}
	if settled.NodeIP.IsValid() && (m != nil || c.Join == "") { // a joining node learns the IP families from the cluster
		errs = append(errs, settled.findMissingNodeIPs())
	}
	return errors.Join(append(errs, settled.Validate(), c.checkComponents(ctx))...)
}

// checkComponents lets each component validate its own arguments. It uses placeholder addresses and
// names, because the real ones may be invalid.
func (c *Config) checkComponents(ctx context.Context) error {
	ip := netip.AddrFrom4([4]byte{192, 0, 2, 1})

	server := api.DefaultConfig()
	server.NodeIP, server.Args = ip, c.APIServerArgs

	tenure := sched.DefaultConfig()
	tenure.ControllerArgs, tenure.SchedulerArgs = c.ControllerArgs, c.SchedulerArgs

	agent := kubelet.DefaultConfig()
	agent.NodeName, agent.NodeIPs, agent.RuntimeSocket = "node", []netip.Addr{ip}, c.RuntimeSocket()
	agent.CgroupRoot, agent.ExtraArgs = c.CgroupRoot, c.KubeletArgs

	// Check the API server first: its arguments set the feature gates.
	err := errors.Join(server.CheckArgs(ctx), tenure.CheckArgs(), agent.CheckArgs())
	if filepath.IsAbs(c.DataDir) && filepath.IsAbs(c.StateDir) { // otherwise Validate reports the paths
		containers := runtime.DefaultConfig()
		containers.DataDir, containers.StateDir = c.DataDir, c.StateDir
		err = errors.Join(err, containers.Validate())
	}
	return err
}
