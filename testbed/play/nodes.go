package main

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/mootkube/moot/node/dashboard"
)

// sets are keywords that select nodes by their current state.
var sets = map[string]struct {
	about string
	nodes func(views []nodeView) []string
}{
	"leader":      {"the leader", func(v []nodeView) []string { return having(v, func(n nodeView) bool { return n.Leads }) }},
	"follower":    {"one node that is not the leader", func(v []nodeView) []string { return upTo(1, having(v, follows)) }},
	"half":        {"half of the running nodes, rounded down", func(v []nodeView) []string { on := having(v, isOn); return on[len(on)-len(on)/2:] }},
	"all but one": {"all running nodes except the first", func(v []nodeView) []string { on := having(v, isOn); return on[min(1, len(on)):] }},
	"first":       {"the first running node", func(v []nodeView) []string { return upTo(1, having(v, isOn)) }},
	"last":        {"the last running node", func(v []nodeView) []string { on := having(v, isOn); return on[max(0, len(on)-1):] }},
	"all":         {"all running nodes", func(v []nodeView) []string { return having(v, isOn) }},
	"off": {"all nodes that are off", func(v []nodeView) []string {
		return having(v, func(n nodeView) bool { return n.State == dashboard.Off })
	}},
	"paused": {"all paused nodes", func(v []nodeView) []string {
		return having(v, func(n nodeView) bool { return n.State == dashboard.Paused })
	}},
}

func isOn(n nodeView) bool    { return n.State == dashboard.On }
func follows(n nodeView) bool { return isOn(n) && !n.Leads }

func having(views []nodeView, is func(nodeView) bool) (names []string) {
	for _, v := range views {
		if is(v) {
			names = append(names, v.Name)
		}
	}
	return names
}

func upTo(n int, names []string) []string { return names[:min(n, len(names))] }

func without(names, others []string) []string {
	return slices.DeleteFunc(slices.Clone(names), func(n string) bool { return slices.Contains(others, n) })
}

// namesIn splits a list of node names.
func namesIn(text string) []string {
	return strings.FieldsFunc(text, func(r rune) bool { return r == ',' || r == ' ' })
}

var nodeName = regexp.MustCompile(`^n[1-9]\d?$`)

// checkNodes rejects text that is neither a keyword nor a list of node names.
func checkNodes(text string) error {
	text = strings.TrimSpace(text)
	if _, ok := sets[text]; ok {
		return nil
	}
	names := namesIn(text)
	if len(names) == 0 || slices.ContainsFunc(names, func(n string) bool { return !nodeName.MatchString(n) }) {
		return fmt.Errorf("invalid nodes %q: want n1, n2 and so on, or one of %s", text, keysOf(sets))
	}
	return nil
}

// pick resolves a step's nodes, given as a keyword or as names.
func (p *player) pick(text string) ([]string, error) {
	if set, ok := sets[strings.TrimSpace(text)]; ok {
		return set.nodes(p.before), nil
	}
	names := namesIn(text)
	if wrong := without(names, p.bed.Nodes); len(wrong) > 0 {
		return nil, fmt.Errorf("there is no %s; there are %s", list(wrong), list(p.bed.Nodes))
	}
	return names, nil
}
