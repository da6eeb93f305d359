package main

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"

	"github.com/mootkube/moot/node"
	"github.com/mootkube/moot/node/config"
	"github.com/mootkube/moot/node/control"
	"github.com/mootkube/moot/node/health"
)

func newStatus() *cobra.Command {
	opts := options{Config: config.Default()}
	var output string
	var verbose, check bool
	cmd := &cobra.Command{
		Use:   "status",
		Short: "Show the status of this node and its cluster",
		Long: `Show whether this node and its cluster are healthy, then each problem with its
remedy, the members, and this node's details.

The exit status is 1 if this node is not ready. With --check it is also 1 if there
is any problem.`,
		Example: `  sudo moot status
  sudo moot status --check >/dev/null || echo "the cluster needs attention"
  sudo moot status -o json | jq '.health, .conditions, .members[].name'`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := opts.load(cmd.Flags()); err != nil {
				return err
			}
			s, err := control.FetchStatus(cmd.Context(), opts.StatusSocket())
			if errors.Is(err, control.ErrNotRunning) && opts.HasLeft() {
				return node.ErrLeft
			}
			if err != nil {
				return err
			}
			if s.Health == "" {
				judgeOlderDaemon(&s)
			}
			switch output {
			case "json":
				if err := printJSON(s); err != nil {
					return err
				}
			case "":
				printStatus(printable(s), verbose)
			default:
				return fmt.Errorf("-o %q: must be json or omitted", output)
			}
			if !s.Ready || check && s.Health != health.Healthy {
				return exitError(1)
			}
			return nil
		},
	}
	opts.addSomeFlags(cmd.Flags(), "state-dir")
	cmd.Flags().StringVarP(&output, "output", "o", "", "output format: json")
	cmd.Flags().BoolVarP(&verbose, "verbose", "v", false, "also show the start times of the components, and the counts of writes")
	cmd.Flags().BoolVar(&check, "check", false, "exit with status 1 if anything needs attention")
	return cmd
}

// printStatus prints the verdict, the problems, the members, and then one labelled line per fact.
func printStatus(s control.Status, verbose bool) {
	for _, line := range healthLines(s, time.Now()) {
		fmt.Println(line)
	}
	printMembers(s.Members)
	fmt.Println()
	state := "ready"
	if !s.Ready {
		state = "not ready: " + s.Reason
	}
	fmt.Printf("node     %s (%s), %s\n", s.Node, s.Address, state)
	fmt.Printf("version  %s, kubernetes %s\n", s.Versions.Moot, s.Versions.Kubernetes)
	fmt.Printf("up       %s\n", time.Since(s.Started).Round(time.Second))
	fmt.Printf("store    revision %d, %.1f MiB on disk, digest %s\n", s.Store.Revision, float64(s.Store.Bytes)/(1<<20), orDash(s.Digest))
	if s.Services.Mode != "" {
		why := ""
		if s.Services.Why != "" {
			why = ", because of " + s.Services.Why
		}
		fmt.Printf("services %s%s\n", s.Services.Mode, why)
	}
	if e := s.Encryption; e != nil && len(e.Nodes) > 0 {
		by := "the kernel's WireGuard"
		if e.By != "kernel" {
			by = "userspace WireGuard"
		}
		fmt.Printf("pods     traffic to pods on %s is encrypted by %s\n", strings.Join(e.Nodes, ", "), by)
		if len(e.PlainHosts) > 0 {
			fmt.Printf("         traffic from pods to other nodes' own addresses is not encrypted: set \"encryption: pods\" on %s, after an upgrade if needed\n", strings.Join(e.PlainHosts, ", "))
		}
	}
	printCluster(s)
	if !verbose {
		return
	}
	fmt.Printf("writes   %d confirmed by a peer, %d local only (%d timed out); slow peers skipped %d times\n",
		s.Acks.Peer, s.Acks.Alone+s.Acks.TimedOut, s.Acks.TimedOut, s.Acks.PassedOver)
	for _, p := range s.Components {
		fmt.Printf("started  %-22s ready after %.2fs\n", p.Name, p.Seconds)
	}
}

// printCluster prints this node's view of the cluster.
func printCluster(s control.Status) {
	fmt.Printf("cluster  %s, %d of %d members live\n", orDash(s.Cluster), liveMembers(s), len(s.Members))
	leader := "unknown"
	if s.Leader != "" {
		leader = s.Leader
		if !s.LeaderSince.IsZero() {
			leader += fmt.Sprintf(", for %s", time.Since(s.LeaderSince).Round(time.Second))
		}
	}
	fmt.Printf("leader   %s\n", leader)
	printRunOnce(s.RunOnce)
	for _, line := range lostPods(s, time.Now()) {
		fmt.Printf("pods     %s\n", line)
	}
	for _, line := range scalingLines(s.Scaling, time.Now()) {
		fmt.Printf("machines %s\n", line)
	}
	if s.Conflicts > 0 {
		fmt.Printf("lost     %d fields or objects in merges; moot conflicts lists them\n", s.Conflicts)
	}
	if s.Rotation != nil {
		fmt.Printf("keys     %s\n", rotationLine(*s.Rotation))
	}
}

// lostPods returns status lines about the pods of lost nodes: how many will be replaced, and how
// many wait, why and for how long.
func lostPods(s control.Status, now time.Time) (lines []string) {
	if s.Leading == nil {
		for i := range s.Members {
			if state := s.Members[i].State; (state == "dead" || state == "stalled") && s.Leader != "" {
				return []string{"some members are " + string(state) + ": moot status on " + s.Leader + ", the leader, shows what happens to their pods"}
			}
		}
		return nil
	}
	for _, n := range s.Leading.Nodes {
		if n.Replacing > 0 {
			lines = append(lines, fmt.Sprintf("%s: %d to be replaced on other nodes", n.Name, n.Replacing))
		}
		if n.Substituted > 0 {
			lines = append(lines, fmt.Sprintf("%s: %d have substitutes on other nodes", n.Name, n.Substituted))
		}
		if n.Staying > 0 {
			lines = append(lines, fmt.Sprintf("%s: %d cannot run elsewhere, and stay", n.Name, n.Staying))
		}
		if n.Waiting > 0 {
			until := ""
			if !n.WaitsUntil.IsZero() {
				until = fmt.Sprintf(", for another %s at most", max(0, n.WaitsUntil.Sub(now)).Round(time.Second))
			}
			lines = append(lines, fmt.Sprintf("%s: %d wait for the node%s: %s", n.Name, n.Waiting, until, n.Why))
		}
		if n.WaitingOnce > 0 {
			lines = append(lines, fmt.Sprintf("%s: %d must not run twice and are not replaced yet: %s", n.Name, n.WaitingOnce, n.WhyOnce))
		}
	}
	return append(lines, s.Leading.Volumes...)
}

// scalingLines returns status lines about autoscaling: the size of each node group, and the
// machines that are being added or removed.
func scalingLines(s *control.Scaling, now time.Time) (lines []string) {
	if s == nil {
		return nil
	}
	if s.Error != "" {
		lines = append(lines, fmt.Sprintf("provider %s: %s", orDash(s.Provider), s.Error))
	}
	for _, g := range s.Groups {
		line := fmt.Sprintf("%s: %d of %d to %d nodes", g.Name, g.Nodes, g.Min, g.Max)
		if g.Coming > 0 {
			line += fmt.Sprintf(", %d on their way", g.Coming)
		}
		if left := g.Until.Sub(now); left > 0 {
			line += fmt.Sprintf(", no more for %s: %s", left.Round(time.Second), g.Closed)
		}
		if g.Note != "" {
			line += ", " + g.Note
		}
		lines = append(lines, line)
	}
	if s.Waiting > 0 {
		lines = append(lines, fmt.Sprintf("pods that find no node, and that no new machine would help: %d; their Events say why", s.Waiting))
	}
	for _, n := range s.Nodes {
		if n.Removing != "" {
			lines = append(lines, fmt.Sprintf("%s, to be removed: %s", n.Name, n.Removing))
		} else {
			lines = append(lines, fmt.Sprintf("%s is not needed, and is removed in %s", n.Name, max(0, n.Until.Sub(now)).Round(time.Second)))
		}
	}
	return lines
}

func printMembers(members []control.MemberStatus) {
	w := tabwriter.NewWriter(os.Stdout, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "\nMEMBER\tADDRESS\tSTATE\tSINCE\tREPLICATES\tBEHIND\tAHEAD\tCLOCK\tVERSION")
	for i := range members {
		m := &members[i]
		direction, behind, ahead, clock := "-", "-", "-", "-"
		if !m.Self {
			direction = replicationDirection(m)
			behind, ahead = fmt.Sprint(m.Behind), fmt.Sprint(m.Ahead)
			if m.OffsetBound > 0 {
				clock = fmt.Sprintf("%+d ms", m.ClockOffset.Milliseconds())
			}
		}
		since := "-"
		if !m.Since.IsZero() {
			since = time.Since(m.Since).Round(time.Second).String()
		}
		name := m.Name
		if m.Self {
			name += " (this)"
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%s\t%s\t%s\t%s\n", name, m.Addr, m.State, since, direction, behind, ahead, clock, orDash(m.Version))
	}
	_ = w.Flush() // write errors are ignored for all output here
}

// replicationDirection describes in which direction changes flow between this node and a member.
func replicationDirection(m *control.MemberStatus) string {
	switch {
	case m.Follows && m.Followed:
		return "both ways"
	case m.Follows:
		return "from it"
	case m.Followed:
		return "to it"
	default:
		return "no"
	}
}
