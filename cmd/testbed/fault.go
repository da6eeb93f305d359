package main

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/mootkube/moot/testbed"
)

// onNodes returns a command that applies one action to the nodes in its arguments.
func onNodes(o *options, name, short, long string, do func(*testbed.Cluster, context.Context, ...string) error) *cobra.Command {
	return &cobra.Command{
		Use:     name + " NODE...",
		Short:   short,
		Long:    long,
		Example: "  sudo testbed " + name + " n1 n2",
		Args:    cobra.MinimumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			c, err := o.cluster()
			if err != nil {
				return err
			}
			return do(c, cmd.Context(), args...)
		},
	}
}

func newKill(o *options) *cobra.Command {
	return onNodes(o, "kill", "Kill the daemons of nodes, and nothing else",
		"Send SIGKILL to the daemons of nodes and wait until they exit. Pods keep running.",
		(*testbed.Cluster).Kill)
}

func newStop(o *options) *cobra.Command {
	return onNodes(o, "stop", "Stop the daemons of nodes gracefully",
		"Send SIGTERM to the daemons of nodes, as a service manager does, and wait until\nthey exit. Pods keep running.",
		(*testbed.Cluster).Stop)
}

func newStall(o *options) *cobra.Command {
	return onNodes(o, "stall", "Make the daemons of nodes stand still",
		"Send SIGSTOP to the daemons of nodes. Pods and the fence keep running. Undo it with\ncontinue.",
		(*testbed.Cluster).StallDaemon)
}

func newContinue(o *options) *cobra.Command {
	return onNodes(o, "continue", "Continue stalled daemons", "", (*testbed.Cluster).ContinueDaemon)
}

func newShutdown(o *options) *cobra.Command {
	return onNodes(o, "shutdown", "Power nodes off cleanly",
		`Power nodes off as systemd does: stop the daemon while the network is up, send
SIGTERM to all other processes, and then cut the power.`,
		(*testbed.Cluster).Shutdown)
}

func newCrash(o *options) *cobra.Command {
	return onNodes(o, "crash", "Simulate a power loss on nodes",
		`Kill every process of the nodes at once, and remove their links and /run. The
disks are kept. Writes that were never fsynced are kept too, because they are in
this machine's page cache; a real power loss may lose them.`,
		(*testbed.Cluster).Crash)
}

func newPause(o *options) *cobra.Command {
	return onNodes(o, "pause", "Freeze every process of nodes",
		"Freeze every process of nodes. The kernel keeps running, so connections stay open.",
		(*testbed.Cluster).Pause)
}

func newResume(o *options) *cobra.Command {
	return onNodes(o, "resume", "Resume paused nodes", "", (*testbed.Cluster).Resume)
}

func newUnplug(o *options) *cobra.Command {
	var bare bool
	cmd := &cobra.Command{
		Use:   "unplug NODE",
		Short: "Disconnect a node from the network",
		Long: `Disconnect a node from the network, including the bridge. A node that is off
boots disconnected, with its address but no default route. With --bare it has no
address either, like a machine whose DHCP request gets no answer.`,
		Example: "  sudo testbed crash n1; sudo testbed unplug n1; sudo testbed start n1",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			c, err := o.cluster()
			if err != nil {
				return err
			}
			return c.Unplug(cmd.Context(), args[0], bare)
		},
	}
	cmd.Flags().BoolVar(&bare, "bare", false, "also remove the address and the routes")
	return cmd
}

func newPlug(o *options) *cobra.Command {
	return &cobra.Command{
		Use:   "plug NODE",
		Short: "Reconnect a node and restore its address and default route",
		Args:  cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			c, err := o.cluster()
			if err != nil {
				return err
			}
			return c.Plug(cmd.Context(), args[0])
		},
	}
}

func newStart(o *options) *cobra.Command {
	var timeout time.Duration
	cmd := &cobra.Command{
		Use:   "start NODE...",
		Short: "Start nodes after kill, stop, shutdown or crash, and wait until they are Ready",
		Args:  cobra.MinimumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			cfg, err := o.config()
			if err != nil {
				return err
			}
			cfg.ReadyTimeout = timeout
			c, err := testbed.New(cfg)
			if err != nil {
				return err
			}
			return c.Start(cmd.Context(), args...)
		},
	}
	cmd.Flags().DurationVar(&timeout, "timeout", 5*time.Minute, "how long a node may take to become Ready")
	return cmd
}

func newCut(o *options) *cobra.Command {
	var oneWay bool
	cmd := &cobra.Command{
		Use:   "cut NODE,... NODE,...",
		Short: "Partition the network between two sets of nodes",
		Long: `Drop every frame between two sets of nodes, including those of open
connections. Earlier partitions stay in place. The command returns when the
partition is in effect. With --one-way, only the frames from the first set to
the second are dropped.`,
		Example: "  sudo testbed cut n1,n2 n3",
		Args:    cobra.ExactArgs(2),
		RunE: func(cmd *cobra.Command, args []string) error {
			c, err := o.cluster()
			if err != nil {
				return err
			}
			do := c.Cut
			if oneWay {
				do = c.CutOneWay
			}
			return do(cmd.Context(), strings.Split(args[0], ","), strings.Split(args[1], ","))
		},
	}
	cmd.Flags().BoolVar(&oneWay, "one-way", false, "drop only the frames from the first set to the second")
	return cmd
}

func newLose(o *options) *cobra.Command {
	return &cobra.Command{
		Use:     "lose PERCENT NODE...",
		Short:   "Drop some of the frames of nodes, at random",
		Long:    "Drop a percentage of the frames that the nodes exchange with others, chosen at random,\nuntil heal. 0 drops none.",
		Example: "  sudo testbed lose 20 n1",
		Args:    cobra.MinimumNArgs(2),
		RunE: func(cmd *cobra.Command, args []string) error {
			percent, err := strconv.Atoi(strings.TrimSuffix(args[0], "%"))
			if err != nil {
				return fmt.Errorf("invalid percentage %q: want 0 to 100", args[0])
			}
			c, err := o.cluster()
			if err != nil {
				return err
			}
			return c.Lose(cmd.Context(), percent, args[1:]...)
		},
	}
}

func newHeal(o *options) *cobra.Command {
	return &cobra.Command{
		Use:   "heal",
		Short: "Undo all partitions, packet loss and delays",
		Long:  "Undo all partitions, packet loss and delays. Returns when the partitioned nodes reach each other.",
		Args:  cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			c, err := o.cluster()
			if err != nil {
				return err
			}
			return c.Heal(cmd.Context())
		},
	}
}
