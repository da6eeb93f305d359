package harm

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"
)

// Table formats the cells in Markdown. Each figure is a pair: Moot's, then upstream's.
func Table(cells []Cell, moot, upstream Results) string {
	var b strings.Builder
	b.WriteString("| cell | restarted containers | failed requests on the victims | failed requests elsewhere | longest outage, s | " +
		"most pods | `quick` back after, s | all back after, s | verdict |\n|---|--:|--:|--:|--:|--:|--:|--:|---|\n")
	var unmeasured, harm []string
	exceptions := map[Exception]bool{}
	for _, c := range cells {
		ours, measured := moot[c.Name]
		if _, recorded := upstream[c.Name]; !measured && !recorded {
			unmeasured = append(unmeasured, "`"+c.Name+"`")
			continue
		}
		b.WriteString("| `" + c.Name + "` |")
		left, right := figures(c, moot), figures(c, upstream)
		for i := range left {
			fmt.Fprintf(&b, " %s / %s |", left[i], right[i])
		}
		if !measured {
			b.WriteString(" Moot not measured |\n")
			continue
		}
		v := Judge(c, ours, upstream)
		fmt.Fprintf(&b, " %s |\n", v)
		for _, e := range v.Exceptions {
			exceptions[e] = true
		}
		if len(v.Harm) > 0 {
			harm = append(harm, fmt.Sprintf("- `%s`: %s.\n", c.Name, strings.Join(v.Harm, "; ")))
		}
	}
	if len(exceptions) > 0 {
		b.WriteString("\nExceptions:\n\n")
		for _, e := range slices.Sorted(maps.Keys(exceptions)) {
			fmt.Fprintf(&b, "- *%s*: %s.\n", e, e.describe())
		}
	}
	if len(harm) > 0 {
		b.WriteString("\nHarm:\n\n" + strings.Join(harm, ""))
	}
	if len(unmeasured) > 0 {
		b.WriteString("\nNot measured on either system: " + strings.Join(unmeasured, ", ") + ".\n")
	}
	return b.String() + provenance("Moot", cells, moot) + provenance("Upstream", cells, upstream)
}

// String returns the verdict's entry in the table.
func (v Verdict) String() string {
	switch {
	case len(v.Harm) > 0:
		return "**harm**"
	case !v.Compared:
		return "guarantees hold; upstream not recorded"
	case len(v.Exceptions) == 0:
		return "no harm"
	}
	var names []string
	for _, e := range v.Exceptions {
		names = append(names, "*"+string(e)+"*")
	}
	return "no harm except " + strings.Join(names, ", ")
}

// figures returns one system's entries in a cell's row.
func figures(c Cell, results Results) [7]string {
	const none = "–"
	r, ok := results[c.Name]
	if !ok {
		return [7]string{none, none, none, none, none, none, none}
	}
	var restarts, onVictims, elsewhere int
	var outage Seconds
	var all Outcome
	for _, o := range r.Workloads {
		restarts += o.Restarts
		all.Back, all.Lost = max(all.Back, o.Back), all.Lost || o.Lost
		for client, requests := range o.Clients {
			outage = max(outage, requests.Outage)
			if c.hits(client) {
				onVictims += requests.Failed
			} else {
				elsewhere += requests.Failed
			}
		}
	}
	back := func(o Outcome) string {
		if o.Lost {
			return "never"
		}
		return fmt.Sprintf("%.0f", o.Back)
	}
	failed := func(n int, victims bool) string {
		if !slices.ContainsFunc(c.clients(), func(r Role) bool { return c.hits(r) == victims }) {
			return none
		}
		return fmt.Sprint(n)
	}
	return [7]string{
		fmt.Sprint(restarts), failed(onVictims, true), failed(elsewhere, false), fmt.Sprintf("%.1f", outage),
		fmt.Sprint(r.Pods), back(r.Workloads[quick]), back(all),
	}
}

// provenance names the versions, the dates and the load of a system's results.
func provenance(system string, cells []Cell, results Results) string {
	runs := map[string]bool{}
	var loads []float64
	for _, c := range cells {
		if r, ok := results[c.Name]; ok {
			runs[r.Version+", "+r.Date.Format(time.DateOnly)] = true
			loads = append(loads, r.Load)
		}
	}
	if len(loads) == 0 {
		return ""
	}
	return fmt.Sprintf("\n%s: %s. The host's load was %.0f to %.0f.\n",
		system, strings.Join(slices.Sorted(maps.Keys(runs)), "; "), slices.Min(loads), slices.Max(loads))
}
