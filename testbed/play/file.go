package main

import (
	"bytes"
	"cmp"
	"embed"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"go.yaml.in/yaml/v3"
	"k8s.io/apimachinery/pkg/api/resource"

	"github.com/mootkube/moot/testbed"
)

//go:embed scenarios
var included embed.FS

const suffix = ".yaml"

var commit = regexp.MustCompile(`^[0-9a-f]{7,40}$`)

// script is the content of a scenario file: its steps and conditions.
type script struct {
	About   string `yaml:"about"`
	Nodes   int    `yaml:"nodes"`
	Disk    size   `yaml:"disk"`    // separate disk of each node; 0: none
	Version string `yaml:"version"` // the commit that nodes run at first; empty: the version under test
	Steps   []step `yaml:"steps"`
}

// size is a number of bytes, such as 1Gi.
type size int64

func (s *size) UnmarshalYAML(n *yaml.Node) error {
	q, err := resource.ParseQuantity(n.Value)
	if err != nil || q.Value() < testbed.MinDisk || q.Value() > testbed.MaxDisk {
		return fmt.Errorf("line %d: invalid disk size %q: want 512Mi to 100Gi", n.Line, n.Value)
	}
	*s = size(q.Value())
	return nil
}

// step is one action with its conditions.
type step struct {
	action   string // the action's name
	object   string // its argument
	on       string // run: the nodes on which a command runs
	says     string // run: what its output must contain
	text     string // the text in the story
	optional bool   // skipped if there is no such node

	by     time.Duration // delay: how much longer packets take
	writes int           // slow: disk writes per second

	then  []promise // conditions that must become true
	stays []promise // conditions that must stay true
	line  int
}

// promise is a condition with a duration: either its deadline or how long it must stay true.
type promise struct {
	text string
	time time.Duration
	condition
}

// scenarioNames lists the built-in scenarios.
func scenarioNames() []string {
	files, err := fs.Glob(included, "scenarios/*"+suffix)
	if err != nil {
		panic(err) // the pattern is wrong
	}
	for i, f := range files {
		files[i] = strings.TrimSuffix(path.Base(f), suffix)
	}
	return files
}

// readScript finds a scenario by its name or in a file.
func readScript(name string) (*script, error) {
	data, err := included.ReadFile("scenarios/" + name + suffix)
	if err != nil {
		data, err = os.ReadFile(name)
	}
	if errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("%s is neither a file nor one of the scenarios %s", name, strings.Join(scenarioNames(), ", "))
	}
	if err != nil {
		return nil, err
	}
	s, err := parseScript(data)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	return s, nil
}

func parseScript(data []byte) (*script, error) {
	d := yaml.NewDecoder(bytes.NewReader(data))
	d.KnownFields(true)
	var s script
	if err := d.Decode(&s); err != nil && !errors.Is(err, io.EOF) { // io.EOF means an empty file
		return nil, err
	}
	if len(s.Steps) == 0 {
		return nil, errors.New("it has no steps")
	}
	if len(s.Steps) > maxSteps {
		return nil, fmt.Errorf("it has %d steps: the limit is %d", len(s.Steps), maxSteps)
	}
	if s.Nodes < 0 || s.Nodes > maxNodes {
		return nil, fmt.Errorf("nodes: %d: want 1 to %d", s.Nodes, maxNodes)
	}
	if s.Version != "" && !commit.MatchString(s.Version) {
		return nil, fmt.Errorf("version: %q is not a commit, such as 2219adc", s.Version)
	}
	for _, step := range s.Steps {
		if s.Version == "" && step.action == "upgrade" {
			return nil, fmt.Errorf("line %d: upgrade needs an older version: add version: COMMIT above the steps", step.line)
		}
		if s.Disk == 0 && slices.Contains(onDisks, step.action) {
			return nil, fmt.Errorf("line %d: %s needs separate disks: add disk: 2Gi above the steps", step.line, step.action)
		}
	}
	return &s, nil
}

// older returns the subdirectory of the binary directory with the version that nodes start with.
// make builds it.
func (s *script) older() string {
	if s.Version == "" {
		return ""
	}
	return "older/" + s.Version
}

// possible returns an error if this host cannot run the scenario.
func (s *script) possible(bin string) error {
	if _, err := os.Stat(filepath.Join(bin, s.older())); err != nil && s.Version != "" {
		return fmt.Errorf("version %s is not built: run make bin/%s first", s.Version, s.older())
	}
	for _, step := range s.Steps {
		var err error
		switch step.action {
		case "delay":
			err = testbed.CanDelay()
		case "slow":
			err = testbed.CanSlowDown()
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// UnmarshalYAML reads a mapping with one action, its argument and its options.
func (s *step) UnmarshalYAML(n *yaml.Node) error {
	s.line = n.Line
	if n.Kind == yaml.ScalarNode { // an action without an object, such as heal
		n = &yaml.Node{Kind: yaml.MappingNode, Content: []*yaml.Node{n, {Kind: yaml.ScalarNode}}}
	}
	if n.Kind != yaml.MappingNode {
		return fmt.Errorf("line %d: a step is an action and its object, such as crash: leader", s.line)
	}
	seen := map[string]bool{}
	for i := 0; i < len(n.Content); i += 2 {
		key := n.Content[i]
		if seen[key.Value] {
			return fmt.Errorf("line %d: %s appears twice", key.Line, key.Value)
		}
		seen[key.Value] = true
		if err := s.set(key, n.Content[i+1]); err != nil {
			return err
		}
	}
	if err := s.check(); err != nil {
		return fmt.Errorf("line %d: %w", s.line, err)
	}
	return nil
}

// check validates the step before anything runs.
func (s *step) check() error {
	a, ok := actions[s.action]
	switch {
	case !ok:
		return fmt.Errorf("the step has no action; the actions are %s", keysOf(actions))
	case a.object != "" && s.object == "":
		return fmt.Errorf("%s needs %s", s.action, a.object)
	case s.action != "run" && s.on+s.says != "":
		return errors.New("on and says belong to run")
	case s.action != "delay" && s.by != 0:
		return errors.New("by belongs to delay")
	case s.action != "slow" && s.writes != 0:
		return errors.New("writes belongs to slow")
	case s.action == "wait" && len(s.then)+len(s.stays) > 0:
		return errors.New("wait does nothing: put then and stays into the step before")
	case s.action == "deploy" && slices.ContainsFunc(slices.Concat(s.then, s.stays), func(p promise) bool { return p.lasts != nil }):
		return errors.New("clients start with deploy: put answers into a later step")
	}
	if s.on != "" {
		if err := checkNodes(s.on); err != nil {
			return err
		}
	}
	if err := a.check(s.object); err != nil {
		return fmt.Errorf("%s: %w", s.action, err)
	}
	switch s.action {
	case "delay":
		s.by = cmp.Or(s.by, lateBy)
	case "slow":
		s.writes = cmp.Or(s.writes, slowWrites)
	}
	return nil
}

func (s *step) set(key, value *yaml.Node) error {
	var err error
	switch key.Value {
	case "on":
		s.on, err = words(value)
	case "says":
		s.says = value.Value
	case "text":
		s.text = value.Value
	case "by":
		if s.by, err = time.ParseDuration(value.Value); err != nil || s.by < time.Millisecond || s.by > testbed.MaxDelay {
			return fmt.Errorf("line %d: by %q: want 1ms to %s", value.Line, value.Value, testbed.MaxDelay)
		}
	case "writes":
		if s.writes, err = strconv.Atoi(value.Value); err != nil || s.writes < 1 {
			return fmt.Errorf("line %d: %q writes a second: want 1 or more", value.Line, value.Value)
		}
	case "optional":
		err = value.Decode(&s.optional)
	case "then":
		s.then, err = promises(value)
	case "stays":
		s.stays, err = promises(value)
	default:
		if _, ok := actions[key.Value]; !ok {
			return fmt.Errorf("line %d: unknown action %q; the actions are %s", key.Line, key.Value, keysOf(actions))
		}
		if s.action != "" {
			return fmt.Errorf("line %d: %s and %s are two steps", key.Line, s.action, key.Value)
		}
		s.action = key.Value
		s.object, err = words(value)
	}
	return err
}

// words reads a string or a list of strings.
func words(n *yaml.Node) (string, error) {
	switch n.Kind {
	case yaml.ScalarNode:
		if n.Tag == "!!null" {
			return "", nil
		}
		return strings.TrimSpace(n.Value), nil
	case yaml.SequenceNode:
		var all []string
		if err := n.Decode(&all); err != nil {
			return "", err
		}
		return strings.Join(all, " "), nil
	default:
		return "", fmt.Errorf("line %d: text is expected", n.Line)
	}
}

// promises reads one condition, a list of conditions, or conditions with durations.
func promises(n *yaml.Node) ([]promise, error) {
	var all []promise
	add := func(what, within *yaml.Node) error {
		p, err := newPromise(what, within)
		all = append(all, p)
		return err
	}
	switch n.Kind {
	case yaml.ScalarNode:
		return all, add(n, nil)
	case yaml.SequenceNode:
		for _, one := range n.Content {
			if err := add(one, nil); err != nil {
				return nil, err
			}
		}
	case yaml.MappingNode:
		for i := 0; i < len(n.Content); i += 2 {
			if err := add(n.Content[i], n.Content[i+1]); err != nil {
				return nil, err
			}
		}
	default:
		return nil, fmt.Errorf("line %d: conditions are expected", n.Line)
	}
	return all, nil
}

var podCount = regexp.MustCompile(`^(\d+) pods?$`)

func newPromise(what, within *yaml.Node) (promise, error) {
	p := promise{text: strings.TrimSpace(strings.TrimSuffix(what.Value, ":")), time: patience} // {a:} has the key "a:"
	if within != nil && within.Value != "" {
		var err error
		if p.time, err = time.ParseDuration(within.Value); err != nil || p.time <= 0 {
			return p, fmt.Errorf("line %d: %q is not a duration, such as 30s or 2m", within.Line, within.Value)
		}
	}
	if m := podCount.FindStringSubmatch(p.text); m != nil {
		n, err := strconv.Atoi(m[1])
		if err != nil {
			return p, fmt.Errorf("line %d: %w", what.Line, err)
		}
		p.condition = serving(n)
		return p, nil
	}
	c, ok := conditions[p.text]
	if !ok {
		return p, fmt.Errorf("line %d: unknown condition %q; the conditions are: N pods, %s", what.Line, p.text, keysOf(conditions))
	}
	p.condition = c
	return p, nil
}

// keysOf lists a map's sorted keys, for error messages.
func keysOf[V any](m map[string]V) string { return strings.Join(slices.Sorted(maps.Keys(m)), ", ") }
