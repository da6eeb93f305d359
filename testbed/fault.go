package testbed

import (
	"context"
	"fmt"
	"os"

	"golang.org/x/sync/errgroup"
)

// Kill sends SIGKILL to the nodes' daemons and waits until they have exited. Pods keep running.
func (c *Cluster) Kill(_ context.Context, nodes ...string) error {
	return c.signalDaemons("kill", opKill, nodes)
}

// Stop sends SIGTERM to the nodes' daemons, like a service manager, and waits until they have
// exited. Pods keep running.
func (c *Cluster) Stop(_ context.Context, nodes ...string) error {
	return c.signalDaemons("stop", opStop, nodes)
}

// StallDaemon sends SIGSTOP to the nodes' daemons, which then stand still as if they waited for a
// disk. If a daemon consists of several processes, all of them stop. Pods and the fence keep
// running.
func (c *Cluster) StallDaemon(_ context.Context, nodes ...string) error {
	return c.signalDaemons("stall", opStall, nodes)
}

// ContinueDaemon undoes StallDaemon.
func (c *Cluster) ContinueDaemon(_ context.Context, nodes ...string) error {
	return c.signalDaemons("continue", opContinue, nodes)
}

func (c *Cluster) signalDaemons(name, op string, nodes []string) error {
	return c.withNodes(nodes, func(_ *state, ns []*nodeState) error {
		var g errgroup.Group
		for _, n := range ns {
			if n.Paused {
				return fmt.Errorf("%s %s: it is paused, resume it first", name, n.Name)
			}
			g.Go(func() error {
				if _, err := ask(n.Init, request{Op: op}, nil); err != nil {
					return fmt.Errorf("%s %s: %w", name, n.Name, err)
				}
				return nil
			})
		}
		return g.Wait()
	})
}

// Crash simulates a simultaneous power loss of nodes. When it returns, their processes, links and
// /run are gone, and peers were not notified. The disks remain; see the package comment. A node
// that is already off is not an error.
func (c *Cluster) Crash(ctx context.Context, nodes ...string) error {
	return c.withNodes(nodes, func(s *state, ns []*nodeState) error {
		// Remove the links first. A dying process sends FIN and RST, but a machine without power
		// does not.
		for _, n := range ns {
			if err := c.unplug(n.Name); err != nil {
				return fmt.Errorf("crash %s: %w", n.Name, err)
			}
		}
		for _, n := range ns {
			if err := c.powerOff(ctx, s, n); err != nil {
				return err
			}
		}
		return nil
	})
}

// powerOff removes everything of a node except its disk.
func (c *Cluster) powerOff(ctx context.Context, s *state, n *nodeState) error {
	if err := c.unplug(n.Name); err != nil {
		return fmt.Errorf("crash %s: %w", n.Name, err)
	}
	if err := endDiskStall(n); err != nil {
		return fmt.Errorf("crash %s: %w", n.Name, err)
	}
	// Killing process 1 kills its whole pid namespace. On v1, a frozen process dies only when
	// thawed.
	thaw := func() error {
		if err := thawPods(s.ID, n.Name); err != nil || !n.Paused {
			return err
		}
		return freeze(ctx, s.ID, n.Name, false)
	}
	if err := n.Init.killAndWait(ctx, thaw); err != nil {
		return fmt.Errorf("crash %s: %w", n.Name, err)
	}
	if err := removeCgroups(ctx, s.ID, n.Name); err != nil {
		return fmt.Errorf("crash %s: %w", n.Name, err)
	}
	if err := c.waitDetached(ctx, n); err != nil {
		return fmt.Errorf("crash %s: %w", n.Name, err)
	}
	n.Init, n.Paused = process{}, false
	return c.save(s)
}

// Wipe powers a node off and gives it an empty disk. On its next start it joins as a new machine.
func (c *Cluster) Wipe(ctx context.Context, node string) error {
	return c.withNode(node, func(s *state, n *nodeState) error {
		if err := c.powerOff(ctx, s, n); err != nil {
			return err
		}
		if err := refuseMounts(c.path("nodes", node)); err != nil {
			return err
		}
		n.Member = false
		if n.Disk != nil {
			n.Disk = &diskState{Bytes: n.Disk.Bytes}
		}
		if err := c.save(s); err != nil {
			return err
		}
		if err := os.RemoveAll(c.path("nodes", node)); err != nil {
			return fmt.Errorf("wipe %s: %w", node, err)
		}
		return nil
	})
}

// Start undoes Kill, Stop and Crash. It boots the nodes that are off, starts the daemons
// concurrently, and waits until all are ready.
func (c *Cluster) Start(ctx context.Context, nodes ...string) error {
	if err := c.StartOnly(ctx, nodes...); err != nil {
		return err
	}
	return sideBySide(ctx, nodes, c.WaitReady)
}

// StartOnly is Start without the wait.
func (c *Cluster) StartOnly(ctx context.Context, nodes ...string) error {
	s, err := c.load()
	if err != nil {
		return err
	}
	for _, node := range nodes {
		n, err := s.node(node)
		if err != nil {
			return err
		}
		env, err := c.joinEnv(ctx, s, n)
		if err != nil {
			return err
		}
		err = c.withNode(node, func(s *state, n *nodeState) error {
			if n.Paused {
				return fmt.Errorf("start %s: it is paused, resume it", node)
			}
			if !n.Init.alive() {
				// A crashed testbed command may have left resources behind.
				if err := c.powerOff(ctx, s, n); err != nil {
					return err
				}
				if err := c.boot(ctx, s, n); err != nil {
					return err
				}
			}
			return c.startDaemon(s, n, env...)
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// Pause freezes every process of the nodes and waits until they are frozen. The kernel keeps
// running, so connections stay open and segments are acknowledged.
func (c *Cluster) Pause(ctx context.Context, nodes ...string) error {
	return c.withNodes(nodes, func(s *state, ns []*nodeState) error {
		for _, n := range ns {
			if !n.Init.alive() {
				return fmt.Errorf("pause %s: the node is off", n.Name)
			}
			n.Paused = true
			if err := c.save(s); err != nil {
				return err
			}
			if err := freeze(ctx, s.ID, n.Name, true); err != nil {
				return err
			}
		}
		return nil
	})
}

// Resume undoes Pause.
func (c *Cluster) Resume(ctx context.Context, nodes ...string) error {
	return c.withNodes(nodes, func(s *state, ns []*nodeState) error {
		for _, n := range ns {
			if !n.Init.alive() {
				return fmt.Errorf("resume %s: the node is off", n.Name)
			}
			if err := freeze(ctx, s.ID, n.Name, false); err != nil {
				return err
			}
			n.Paused = false
			if err := c.save(s); err != nil {
				return err
			}
		}
		return nil
	})
}

func (c *Cluster) withNode(node string, fn func(*state, *nodeState) error) error {
	return c.withNodes([]string{node}, func(s *state, ns []*nodeState) error { return fn(s, ns[0]) })
}

// withNodes runs fn on the nodes' state under the cluster lock. It fails before calling fn if a
// node is unknown.
func (c *Cluster) withNodes(nodes []string, fn func(*state, []*nodeState) error) error {
	return c.locked(func(s *state) error {
		found := make([]*nodeState, 0, len(nodes))
		for _, node := range nodes {
			n, err := s.node(node)
			if err != nil {
				return err
			}
			found = append(found, n)
		}
		return fn(s, found)
	})
}
