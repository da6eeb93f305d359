package node

import (
	"cmp"
	"errors"
	"fmt"
	"path/filepath"
	"time"

	"github.com/mootkube/moot/gossip/primary"
	"github.com/mootkube/moot/node/fence"
	"github.com/mootkube/moot/node/witness"
)

// A run lease must last longer than a leader election.
const (
	defaultRunLease = 10 * time.Second
	minRunLease     = 8 * time.Second
	maxRunLease     = time.Hour
)

// File names in the node's directories.
const (
	primaryFile = "primary.json" // data directory: the record of the primary component
	pinsFile    = "pins.json"    // data directory: the pods that run without a lease
	fenceDir    = "fence"        // state directory
	criProxyDir = "cri"          // state directory: the kubelet's proxy to the container runtime
)

// RunOnceConfig has the settings for workloads that must not run twice.
type RunOnceConfig struct {
	TieBreaker   primary.TieBreaker // empty: the witness if there is one, else the leader
	Witness      string             // HOST or HOST:PORT
	WitnessToken string
	Lease        time.Duration
	FenceReset   fence.Reset
}

func (c *Config) fenceDir() string { return filepath.Join(c.StateDir, fenceDir) }

func (c *RunOnceConfig) tieBreaker() primary.TieBreaker {
	if c.Witness != "" {
		return cmp.Or(c.TieBreaker, primary.TieWitness)
	}
	return cmp.Or(c.TieBreaker, primary.TieLeader)
}

// witness returns a client for the witness, or nil if none is configured.
func (c *RunOnceConfig) witness(cluster string) (primary.Witness, error) {
	switch {
	case c.Witness == "" && c.TieBreaker == primary.TieWitness:
		return nil, errors.New("--tie-breaker witness needs --witness HOST: start moot witness on a third machine")
	case c.Witness == "" && c.WitnessToken != "":
		return nil, errors.New("a witness token needs --witness HOST")
	case c.Witness == "":
		return nil, nil
	case c.WitnessToken == "":
		return nil, errors.New("--witness needs the token that moot witness prints: pass it with --witness-token-file")
	}
	client, err := witness.NewClient(c.Witness, c.WitnessToken, cluster)
	if err != nil {
		return nil, fmt.Errorf("--witness %q: %w", c.Witness, err)
	}
	return client, nil
}

func (c *RunOnceConfig) validate() error {
	_, err := c.witness("")
	if c.Lease < minRunLease || c.Lease > maxRunLease {
		err = errors.Join(err, fmt.Errorf("--run-lease %s: must be between %s and %s", c.Lease, minRunLease, maxRunLease))
	}
	if device := c.FenceReset.Device(); device != "" && !exists(device) {
		err = errors.Join(err, fmt.Errorf("--fence-reset %s: no such device; load its driver, or run modprobe softdog for a software watchdog", device))
	}
	return err
}
