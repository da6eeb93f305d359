package testbed

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// serviceStop is TimeoutStopSec of moot.service.
	serviceStop = 200 * time.Second
	// finalStop is how long the remaining processes have after SIGTERM. systemd gives them 90 s.
	finalStop = 10 * time.Second

	// shutdownBin is on the node's PATH, and exists only while the node shuts down.
	shutdownBin = runDir + "/shutdown"
	// stoppingSystemctl answers as systemctl does during a shutdown.
	stoppingSystemctl = "#!/bin/sh\n[ \"$1\" != is-system-running ] || echo stopping\nexit 1\n"
)

// Shutdown powers nodes off cleanly, all at once, in the order of systemd. First the daemon gets
// SIGTERM and time to exit, while the network is up, containers run, and `systemctl
// is-system-running` says "stopping". Then all remaining processes get SIGTERM, and then the power
// goes off. Start boots the nodes again.
func (c *Cluster) Shutdown(ctx context.Context, nodes ...string) error {
	inits := map[string]process{}
	err := c.withNodes(nodes, func(_ *state, ns []*nodeState) error {
		for _, n := range ns {
			if n.Paused {
				return fmt.Errorf("shut down %s: it is paused, resume it first", n.Name)
			}
			inits[n.Name] = n.Init
		}
		return nil
	})
	if err != nil {
		return err
	}
	return sideBySide(ctx, nodes, func(ctx context.Context, node string) error {
		if err := endProcesses(ctx, inits[node]); err != nil {
			return fmt.Errorf("shut down %s: %w", node, err)
		}
		return c.Crash(ctx, node)
	})
}

// endProcesses stops a node's daemon, and then its other processes.
func endProcesses(ctx context.Context, init process) error {
	if _, err := ask(init, request{Op: opShutdown}, nil); err != nil {
		return err
	}
	stopping, cancel := context.WithTimeout(ctx, serviceStop)
	defer cancel()
	err := poll(stopping, 50*time.Millisecond, "wait for the daemon to exit", func() (bool, error) {
		st, err := ask(init, request{Op: opStatus}, nil)
		return st.PID == 0, err
	})
	if err != nil {
		return err
	}
	_, err = ask(init, request{Op: opEndAll}, nil)
	return err
}

// beginShutdown marks the node as shutting down, and sends SIGTERM to the daemon if it runs.
func (s *supervisor) beginShutdown() error {
	s.mu.Lock() // no fork may inherit the script while it is open for writing
	defer s.mu.Unlock()
	if err := os.MkdirAll(shutdownBin, 0o755); err != nil {
		return err
	}
	if err := os.WriteFile(filepath.Join(shutdownBin, "systemctl"), []byte(stoppingSystemctl), 0o755); err != nil {
		return err
	}
	if s.daemon.PID == 0 {
		return nil
	}
	return unix.Kill(s.daemon.PID, unix.SIGTERM)
}

// endAll sends SIGTERM to every other process of the node, and waits up to finalStop for them.
func endAll() error {
	if os.Getpid() != 1 {
		return errors.New("end all processes: not the init of a node")
	}
	const everyone = -1                                                         // in this pid namespace
	_, _ = unix.Kill(everyone, unix.SIGTERM), unix.Kill(everyone, unix.SIGCONT) // there may be none
	ctx, cancel := context.WithTimeout(context.Background(), finalStop)
	defer cancel()
	_ = poll(ctx, 20*time.Millisecond, "wait for all processes", func() (bool, error) { // the rest is killed
		return errors.Is(unix.Kill(everyone, 0), unix.ESRCH), nil
	})
	return nil
}
