package main

import (
	"strings"
	"testing"
	"time"
)

func TestIncludedScenarios(t *testing.T) {
	names := scenarioNames()
	if len(names) == 0 {
		t.Fatal("no scenarios are included")
	}
	for _, name := range names {
		s, err := readScript(name)
		if err != nil {
			t.Errorf("%s: %v", name, err)
			continue
		}
		if s.About == "" {
			t.Errorf("%s has no description", name)
		}
	}
}

func TestParseScript(t *testing.T) {
	const text = `about: a test
disk: 1Gi
steps:
- deploy: 6
  then: 6 pods
- crash: [n1, n2]
  then: {one leader: 10s, answers:}
  optional: true
  stays: [1 pod]
- run: kubectl get nodes
  on: leader
  says: Ready
- heal
`
	for name, data := range map[string]string{
		"plain":            text,
		"CRLF":             strings.ReplaceAll(text, "\n", "\r\n"),
		"byte order mark":  "\ufeff" + text,
		"no last new line": strings.TrimSuffix(text, "\n"),
	} {
		s, err := parseScript([]byte(data))
		if err != nil {
			t.Errorf("%s: %v", name, err)
			continue
		}
		if s.Disk != 1<<30 {
			t.Errorf("%s: disks of %d bytes", name, s.Disk)
		}
		if len(s.Steps) != 4 {
			t.Fatalf("%s: %d steps, want 4", name, len(s.Steps))
		}
		crash, run := s.Steps[1], s.Steps[2]
		if crash.action != "crash" || crash.object != "n1 n2" || len(crash.then) != 2 || crash.then[0].time != 10*time.Second || crash.then[1].time != patience || len(crash.stays) != 1 || !crash.optional {
			t.Errorf("%s: the crash is %+v", name, crash)
		}
		if run.object != "kubectl get nodes" || run.on != "leader" || run.says != "Ready" {
			t.Errorf("%s: the command is %+v", name, run)
		}
		if s.Steps[3].action != "heal" {
			t.Errorf("%s: the last step is %+v", name, s.Steps[3])
		}
	}
}

func TestParseErrors(t *testing.T) {
	for text, want := range map[string]string{
		"":                                             "no steps",
		"steps: []":                                    "no steps",
		"step: [heal]":                                 "field step not found",
		"steps: [explode: n1]":                         `unknown action "explode"`,
		"steps: [then: 6 pods]":                        "the step has no action",
		"steps: [crash: ]":                             "crash needs nodes",
		"steps: [[crash, leader]]":                     "a step is an action",
		"steps: [{crash: n1, cut: n2}]":                "are two steps",
		"steps: [{heal: , says: yes}]":                 "belong to run",
		"steps: [{crash: n1, then: magic}]":            `unknown condition "magic"`,
		"steps: [{crash: n1, then: {1 pod: ten}}]":     `"ten" is not a duration`,
		"steps: [{crash: n1, then: {1 pod: -1s}}]":     `"-1s" is not a duration`,
		"steps: [wait: soon]":                          `"soon" is not a duration`,
		"steps: [{wait: 1s, stays: 1 pod}]":            "into the step before",
		"steps: [crash: n99x]":                         `invalid nodes "n99x"`,
		"steps: [{run: ls, on: nobody}]":               `invalid nodes "nobody"`,
		"steps: [deploy: many]":                        "1 to 100 pods",
		"steps: [{deploy: 1, then: answers}]":          "into a later step",
		"steps: [deafen: leader]":                      "separated by >",
		"steps: [heal: banana]":                        "it takes no argument",
		"steps: [{heal: , then: 1 pod, then: 2 pods}]": "then appears twice",
		"steps: [fill: leader]":                        "fill needs separate disks",
		"disk: big\nsteps: [fill: leader]":             `invalid disk size "big"`,
		"disk: 1Mi\nsteps: [fill: leader]":             "512Mi to 100Gi",
		"disk: 1Gi\nsteps: [slow: ]":                   "slow needs nodes",
		"steps: [upgrade: n1]":                         "add version: COMMIT above",
		"version: ../x\nsteps: [upgrade: n1]":          `"../x" is not a commit`,
		"steps: [delay: 50ms]":                         `invalid nodes "50ms"`,
		"steps: [{delay: n1, by: 2s}]":                 "1ms to 1s",
		"steps: [{lose: n1, by: 50ms}]":                "by belongs to delay",
		"disk: 1Gi\nsteps: [{slow: n1, writes: few}]":  `"few" writes a second: want 1 or more`,
		"disk: 1Gi\nsteps: [{fill: n1, writes: 1}]":    "writes belongs to slow",
		"nodes: 1000\nsteps: [heal]":                   "1 to 20",
	} {
		if _, err := parseScript([]byte(text)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %v, want an error with %q", text, err, want)
		}
	}
}
