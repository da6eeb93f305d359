package harm

import (
	"fmt"
	"path"
	"slices"
	"time"
)

// Role is the part that a node plays in a cell.
type Role string

// A cluster of two nodes has no empty node.
const (
	// Leader runs the controllers, and one pod of each replicated workload.
	Leader Role = "leader"
	// Follower runs all other pods.
	Follower Role = "follower"
	// Empty runs only the DaemonSet's pod.
	Empty Role = "empty"
)

func roles(nodes int) []Role { return []Role{Leader, Follower, Empty}[:nodes] }

// Cell is one fault in one cluster.
type Cell struct {
	Name    string
	nodes   int
	fault   fault
	victims []Role
	lasts   time.Duration
}

// Cells returns the matrix, in the order of the table.
//
// Some cells are regression tests, and their comments name the harm that version 0.2 does.
// [Cell.Violations] checks for it.
func Cells() []Cell {
	leader, follower, empty, all := []Role{Leader}, []Role{Follower}, []Role{Empty}, roles(3)
	var cells []Cell
	add := func(nodes int, f fault, who string, victims []Role, seconds ...int) {
		for _, s := range seconds {
			name := fmt.Sprintf("%s-%s-%d", f, who, s)
			if nodes == 2 {
				name = "two-" + name
			}
			cells = append(cells, Cell{Name: name, nodes: nodes, fault: f, victims: victims, lasts: time.Duration(s) * time.Second})
		}
	}
	// cut-follower-20: two pods write to the volume on the NAS.
	add(3, cut, "follower", follower, 3, 20, 120)
	add(3, cut, "leader", leader, 3, 20, 120)
	// cut-empty-20: the Deployments on the other nodes restart.
	add(3, cut, "empty", empty, 3, 20, 120)
	// cut-all-20: the StatefulSet on a local volume is killed.
	add(3, cut, "all", all, 3, 20, 120)
	add(3, flap, "follower", follower, 120)
	// stall-follower-25: every pod on that node restarts.
	add(3, stall, "follower", follower, 25, 120)
	add(3, stall, "leader", leader, 25)
	add(3, stall, "all", all, 25)
	add(3, kill, "follower", follower, 400)
	add(3, hogCPU, "follower", follower, 60)
	add(3, hogMemory, "follower", follower, 60)
	// shutdown-follower-60: requests fail despite a second replica, and no pod moves.
	add(3, shutdown, "follower", follower, 20, 60)
	add(3, shutdown, "leader", leader, 60)
	// crash-follower-20: the pod without a controller is lost.
	// crash-follower-60: the pod on the attached volume does not move.
	add(3, crash, "follower", follower, 20, 60, 400)
	add(3, crash, "leader", leader, 60)
	add(3, crash, "both", []Role{Leader, Follower}, 60)
	add(3, stallDisk, "follower", follower, 25)
	add(3, stallDisk, "leader", leader, 25)
	add(3, hogDisk, "follower", follower, 60)
	// With two nodes, cutting off the leader is the same partition.
	add(2, cut, "follower", follower, 20, 120)
	add(2, stall, "follower", follower, 25)
	add(2, stall, "leader", leader, 25)
	add(2, shutdown, "follower", follower, 60)
	add(2, shutdown, "leader", leader, 60)
	add(2, crash, "follower", follower, 60)
	// two-crash-leader-60: the StatefulSet on the follower's local volume is killed.
	add(2, crash, "leader", leader, 60)
	return cells
}

// Choose returns the cells whose names match the shell patterns, in the order of the patterns.
// Without patterns it returns all cells.
func Choose(patterns ...string) ([]Cell, error) {
	if len(patterns) == 0 {
		return Cells(), nil
	}
	var chosen []Cell
	for _, pattern := range patterns {
		found := false
		for _, c := range Cells() {
			matches, err := path.Match(pattern, c.Name)
			if err != nil {
				return nil, fmt.Errorf("choose cells %q: %w", pattern, err)
			}
			found = found || matches
			if matches && !slices.ContainsFunc(chosen, func(o Cell) bool { return o.Name == c.Name }) {
				chosen = append(chosen, c)
			}
		}
		if !found {
			return nil, fmt.Errorf("no cell matches %q", pattern)
		}
	}
	return chosen, nil
}

// Describe says what happens in the cell.
func (c Cell) Describe() string {
	who := "the " + string(c.victims[0])
	switch {
	case len(c.victims) == c.nodes:
		who = "each node"
	case len(c.victims) > 1:
		who += " and the " + string(c.victims[1])
	case c.hits(Empty):
		who += " node"
	}
	return fmt.Sprintf("%d nodes; %s: %s for %.0f s", c.nodes, who, c.fault.describe(), c.lasts.Seconds())
}

func (c Cell) hits(r Role) bool { return slices.Contains(c.victims, r) }

// off reports whether a node is switched off during the fault.
func (c Cell) off(r Role) bool { return c.hits(r) && c.fault.powersOff() }

// reaches reports whether packets from one node reach another during the fault.
func (c Cell) reaches(from, to Role) bool {
	partitioned := c.fault == cut && from != to && (c.hits(from) || c.hits(to))
	return !partitioned && !c.off(to)
}

// clients returns the nodes that run clients: all that stay on.
func (c Cell) clients() []Role { return slices.DeleteFunc(roles(c.nodes), c.off) }

// observer returns the node whose API says when the replicas are back. It is not a victim, unless
// all nodes are.
func (c Cell) observer() Role {
	if spared := slices.DeleteFunc(roles(c.nodes), c.hits); len(spared) > 0 {
		return spared[0]
	}
	return Leader
}
