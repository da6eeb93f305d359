package cluster

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/mootkube/moot/node/dashboard"
)

// maxRows limits the objects of a kind that a page lists. Those that need attention come first.
const maxRows = 2000

// moment converts the snapshot to a moment.
func (l *snapshot) moment(at float64) dashboard.Moment {
	m := dashboard.Moment{At: at, Nodes: l.members()}
	ready := map[string]int{}
	for _, p := range l.pods {
		if p.ready {
			ready[p.node]++
		}
	}
	for i := range m.Nodes {
		n := &m.Nodes[i]
		n.PodsUnknown = !l.allPods
		if n.State != dashboard.Off { // the pod statuses of a dead node are outdated
			n.Pods = ready[n.Name]
		}
	}
	return m
}

func (l *snapshot) members() (nodes []dashboard.Node) {
	if l.status == nil {
		for i := range l.nodes {
			n := dashboard.Node{Name: l.nodes[i].Name, State: dashboard.Off, Side: 1}
			switch tainted := taintedState(&l.nodes[i]); {
			case isReady(&l.nodes[i]):
				n.State = cmp.Or(tainted, dashboard.On)
			case tainted == dashboard.Stalled:
				n.State = tainted
			}
			nodes = append(nodes, n)
		}
		return nodes
	}
	stopping := map[string]bool{} // the taint remains while the machine is off
	for i := range l.nodes {
		stopping[l.nodes[i].Name] = taintedState(&l.nodes[i]) == dashboard.Stopping
	}
	var own uint64 // changes that the polled member lacks
	for _, m := range l.status.Members {
		own = max(own, m.Behind)
	}
	for _, m := range l.status.Members {
		if m.State == "left" {
			continue
		}
		n := dashboard.Node{Name: m.Name, State: stateOf(m.State), Side: 1, Leads: m.Name == l.status.Leader, Behind: changes(m.Ahead)}
		if n.State == dashboard.On && stopping[m.Name] {
			n.State = dashboard.Stopping
		}
		switch {
		case m.Self:
			n.Behind = changes(own)
		case n.State == dashboard.Off:
			n.Behind = 0 // it grows with each change
		}
		nodes = append(nodes, n)
	}
	slices.SortFunc(nodes, func(a, b dashboard.Node) int { return cmp.Compare(a.Name, b.Name) })
	return nodes
}

func changes(n uint64) int { return int(min(n, math.MaxInt32)) }

func isReady(n *corev1.Node) bool {
	return slices.ContainsFunc(n.Status.Conditions, func(c corev1.NodeCondition) bool {
		return c.Type == corev1.NodeReady && c.Status == corev1.ConditionTrue
	})
}

// stateOf converts a membership state.
func stateOf(state string) dashboard.State {
	switch state {
	case "alive":
		return dashboard.On
	case "suspect", "restarting": // its daemon is silent, its pods run
		return dashboard.Suspect
	case "stalled":
		return dashboard.Stalled
	case "dead":
		return dashboard.Off
	}
	return dashboard.Unknown
}

// objects are the page's tables.
func (l *snapshot) objects() *dashboard.Objects {
	o := &dashboard.Objects{Members: rows(l.nodes, memberOf), Omitted: slices.Clone(l.omitted)}
	if l.status != nil {
		o.Members = rows(l.status.Members, func(m *member) dashboard.Member {
			return dashboard.Member{Name: m.Name, Address: m.Addr, State: m.State, Version: m.Version, Replication: m.replication()}
		})
	}
	for i := range o.Members {
		o.Members[i].Usage = l.usage[o.Members[i].Name]
	}
	o.Problems = truncate(o, "problems", l.problems())
	frozen := l.frozenPods()
	o.Pods = rows(l.pods, func(p *pod) dashboard.Pod {
		row := dashboard.Pod{Namespace: p.namespace, Name: p.name, Node: p.node, Status: p.status, Ready: p.ready, Note: p.note}
		if frozen[p.uid] && p.status == "Running" { // the kubelet does not know of a freeze
			row.Status, row.Ready = "Frozen", false
		}
		return row
	})
	slices.SortStableFunc(o.Pods, func(a, b dashboard.Pod) int { return cmp.Compare(rank(a), rank(b)) })
	o.Services = rows(l.services, func(s *service) dashboard.Service {
		row := dashboard.Service{Namespace: s.namespace, Name: s.name, Type: s.kind, Address: s.address, Ports: s.ports, Endpoints: -1}
		if l.endpoints != nil {
			row.Endpoints = l.endpoints[s.namespace+"/"+s.name]
		}
		return row
	})
	o.Conflicts = rows(l.conflicts, func(c *conflict) dashboard.Conflict {
		return dashboard.Conflict{
			Object: strings.TrimPrefix(c.Key, "/registry/"), Field: c.Path, Lost: shorten(c.Lost), Kept: shorten(c.Kept), When: c.LostAt.Local().Format(time.DateTime),
		}
	})
	slices.Reverse(o.Conflicts) // the newest first
	o.Pods = truncate(o, "pods", o.Pods)
	o.Reactions = truncate(o, "Events", rows(l.events, reactionOf))
	o.Services = truncate(o, "Services", o.Services)
	o.Conflicts = truncate(o, "conflicts", o.Conflicts)
	return o
}

// rows converts a list. It keeps nil, which means that the list could not be read.
func rows[From, To any](list []From, row func(*From) To) []To {
	if list == nil {
		return nil
	}
	all := make([]To, 0, len(list))
	for i := range list {
		all = append(all, row(&list[i]))
	}
	return all
}

// rank puts pods first that do not run as they should, and then those with a note.
func rank(p dashboard.Pod) int {
	switch {
	case !p.Ready && p.Status != "Completed":
		return 0
	case p.Note != "":
		return 1
	}
	return 2
}

func truncate[T any](o *dashboard.Objects, what string, rows []T) []T {
	if len(rows) > maxRows {
		o.Omitted = append(o.Omitted, fmt.Sprintf("%d more %s: kubectl lists all", len(rows)-maxRows, what))
		return rows[:maxRows]
	}
	return rows
}

func (m *member) replication() string {
	switch {
	case m.Differs:
		return "BUG: other content with the same changes"
	case m.Self:
		return "answers this page"
	case m.State == "dead" || m.State == "left":
		return ""
	case m.Ahead == 0 && m.Behind == 0:
		return "up to date"
	}
	var parts []string
	if m.Ahead > 0 {
		parts = append(parts, fmt.Sprintf("lacks %d changes", m.Ahead))
	}
	if m.Behind > 0 {
		parts = append(parts, fmt.Sprintf("has %d more", m.Behind))
	}
	return strings.Join(parts, ", ")
}

func memberOf(n *corev1.Node) dashboard.Member {
	m := dashboard.Member{Name: n.Name, State: "NotReady", Version: n.Status.NodeInfo.KubeletVersion}
	if isReady(n) {
		m.State = "Ready"
	}
	for _, address := range n.Status.Addresses {
		if address.Type == corev1.NodeInternalIP && m.Address == "" {
			m.Address = address.Address
		}
	}
	return m
}

// shorten makes a value fit a table.
func shorten(value json.RawMessage) string {
	const fits = 200
	if len(value) == 0 || bytes.Equal(value, []byte("null")) {
		return "(removed)"
	}
	text := []rune(string(value))
	if len(text) > fits {
		return string(text[:fits-1]) + "…"
	}
	return string(text)
}
