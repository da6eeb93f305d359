package main

import (
	"fmt"
	"strings"
	"time"
)

// table shows the results in Markdown, a column for each system that has one.
func table(results map[string]result) string {
	var with []system
	for _, s := range systems() {
		if len(results[s.name].Outcomes) == len(events()) {
			with = append(with, s)
		}
	}
	if len(with) == 0 {
		return ""
	}
	var b strings.Builder
	row := func(name string, cell func(system) string) {
		b.WriteString("| " + name + " |")
		for _, s := range with {
			b.WriteString(" " + cell(s) + " |")
		}
		b.WriteString("\n")
	}
	row("", func(s system) string { return s.title })
	b.WriteString("|---|" + strings.Repeat("--:|", len(with)) + "\n")
	for i, e := range events() {
		of := func(cell func(outcome) string) func(system) string {
			return func(s system) string { return cell(results[s.name].Outcomes[i]) }
		}
		row("**"+e.text+"**", func(system) string { return "" })
		row("seconds with failed requests, and their share", of(failing))
		row(e.complete, of(func(o outcome) string { return after(o.Complete, o.Watched) }))
		row("a change was accepted after", of(func(o outcome) string { return after(o.Accepted, o.Watched) }))
		if !e.crash {
			row("each machine sees all ready after", of(func(o outcome) string { return after(o.AllReady, o.Watched) }))
		}
	}
	b.WriteString("\n")
	for _, s := range with {
		r := results[s.name]
		fmt.Fprintf(&b, "%s, %s: %s\n", s.title, r.Date.Format(time.DateOnly), strings.Join(strings.Fields(r.Version), " "))
	}
	return b.String()
}

// failing formats the number of seconds with failures, and the share of requests that failed in
// them.
func failing(o outcome) string {
	if o.Trouble.Seconds == 0 {
		return "0 s"
	}
	return fmt.Sprintf("%d s, %.0f%%", o.Trouble.Seconds, 100*o.Trouble.Failed)
}

// after formats when something happened, if it did.
func after(took, watched time.Duration) string {
	if took == 0 {
		return fmt.Sprintf("not in %d s", int(watched.Seconds()))
	}
	return fmt.Sprintf("%.1f s", took.Seconds())
}
