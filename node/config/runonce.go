package config

import (
	"cmp"
	"errors"
	"fmt"
	"os"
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

// RunOnceConfig has the settings for workloads that must not run twice.
type RunOnceConfig struct {
	TieBreaker   primary.TieBreaker // empty: the witness if there is one, else the leader
	Witness      string             // HOST or HOST:PORT
	WitnessToken string
	Lease        time.Duration
	FenceReset   fence.Reset
}

// Tie returns the tie-breaker in effect.
func (c *RunOnceConfig) Tie() primary.TieBreaker {
	if c.Witness != "" {
		return cmp.Or(c.TieBreaker, primary.TieWitness)
	}
	return cmp.Or(c.TieBreaker, primary.TieLeader)
}

// WitnessClient returns a client for the witness, or nil if none is configured.
func (c *RunOnceConfig) WitnessClient(cluster string) (primary.Witness, error) {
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
	_, err := c.WitnessClient("")
	if c.Lease < minRunLease || c.Lease > maxRunLease {
		err = errors.Join(err, fmt.Errorf("--run-lease %s: must be between %s and %s", c.Lease, minRunLease, maxRunLease))
	}
	if device := c.FenceReset.Device(); device != "" {
		if _, missing := os.Lstat(device); missing != nil {
			err = errors.Join(err, fmt.Errorf("--fence-reset %s: no such device; load its driver, or run modprobe softdog for a software watchdog", device))
		}
	}
	return err
}
