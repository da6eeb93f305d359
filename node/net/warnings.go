package net

import (
	"maps"
	"slices"
)

// warn replaces the warnings about a subject. If they changed, it logs the difference and passes
// all warnings to [Config.Warn].
func (a *Agent) warn(about string, lines []string) {
	before := a.warnings[about]
	if slices.Equal(lines, before) {
		return
	}
	for _, line := range lines {
		if !slices.Contains(before, line) {
			a.cfg.Log.Warn(line)
		}
	}
	for _, line := range before {
		if !slices.Contains(lines, line) {
			a.cfg.Log.Info("warning resolved", "warning", line)
		}
	}
	if a.warnings == nil {
		a.warnings = map[string][]string{}
	}
	a.warnings[about] = lines
	if a.cfg.Warn == nil {
		return
	}
	var all []string
	for _, subject := range slices.Sorted(maps.Keys(a.warnings)) {
		all = append(all, a.warnings[subject]...)
	}
	a.cfg.Warn(all)
}
