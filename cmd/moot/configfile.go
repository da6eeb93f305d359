package main

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math"
	"strconv"
	"strings"
	"unicode"

	"github.com/spf13/pflag"
	"go.yaml.in/yaml/v3"

	"github.com/mootkube/moot/node/textfile"
)

// loadConfigFile reads a YAML file whose keys are flag names, and sets every flag that is not set
// yet. A missing file is an error only if the user named it. It applies all valid settings and
// returns the errors of all invalid ones.
//
// Values are used as written, without YAML's type conversion, so a node may be named 007 or on.
func loadConfigFile(flags *pflag.FlagSet, path string, asked bool) error {
	text, err := textfile.Read(path)
	if errors.Is(err, fs.ErrNotExist) && !asked {
		return nil
	}
	if errors.Is(err, fs.ErrPermission) {
		return fmt.Errorf("read configuration: %w; run it with sudo", err)
	}
	if err != nil {
		return fmt.Errorf("read configuration: %w", err)
	}
	settings, err := parseConfig(text)
	if err != nil {
		return fmt.Errorf("%s: %w", path, err)
	}
	given := map[string]bool{}
	flags.Visit(func(f *pflag.Flag) { given[f.Name] = true })
	// A token file on the command line overrides a token in the file.
	given["token"] = given["token"] || given["token-file"]
	given["witness-token"] = given["witness-token"] || given["witness-token-file"]
	known, lines := settingNames(), map[string]int{}
	var errs []error
	fail := func(line int, format string, args ...any) {
		errs = append(errs, fmt.Errorf("%s:%d: %w", path, line, fmt.Errorf(format, args...)))
	}
	for _, s := range settings {
		first, again := lines[s.name]
		switch {
		case !known[s.name]:
			fail(s.line, "unknown setting %q; moot up --help lists them", s.name)
			continue
		case again:
			fail(s.line, "%s is set a second time, first on line %d; keep one of them", s.name, first)
			continue
		}
		lines[s.name] = s.line
		if given[s.name] {
			continue
		}
		values, line, err := scalars(s.value)
		if err == nil {
			line, err = s.line, setValues(flags, s.name, values)
		}
		if err != nil {
			fail(line, "%s: %w", s.name, err)
		}
	}
	return errors.Join(errs...)
}

// settingNames returns the keys that a configuration file may contain.
func settingNames() map[string]bool {
	flags := pflag.NewFlagSet("", pflag.ContinueOnError)
	(&options{}).addFlags(flags)
	names := map[string]bool{}
	flags.VisitAll(func(f *pflag.Flag) { names[f.Name] = f.Name != "config" })
	return names
}

// setting is one key of the configuration file and its value.
type setting struct {
	name  string
	line  int
	value *yaml.Node
}

// parseConfig returns the settings in text, in order.
func parseConfig(text string) ([]setting, error) {
	decoder := yaml.NewDecoder(strings.NewReader(text))
	var docs []yaml.Node
	for {
		var doc yaml.Node
		err := decoder.Decode(&doc)
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			return nil, fmt.Errorf("%w%s", err, whitespaceHint(text))
		}
		if !empty(doc) {
			docs = append(docs, doc)
		}
	}
	switch len(docs) {
	case 0:
		return nil, nil
	case 1:
	default:
		return nil, fmt.Errorf("line %d: a second document begins here; put all settings into one, without --- between them", docs[1].Content[0].Line)
	}
	root := docs[0].Content[0]
	if root.Kind != yaml.MappingNode {
		return nil, fmt.Errorf("line %d: not a setting; write one per line, as name: value, with a space after the colon%s", root.Line, whitespaceHint(text))
	}
	var settings []setting
	for i := 0; i < len(root.Content); i += 2 {
		key, value := root.Content[i], root.Content[i+1]
		settings = append(settings, setting{name: key.Value, line: key.Line, value: value})
		// Decoding detects recursive anchors and unbounded expansion.
		if err := value.Decode(new(any)); err != nil {
			return nil, fmt.Errorf("line %d: %w", key.Line, err)
		}
	}
	return settings, nil
}

func empty(doc yaml.Node) bool {
	return len(doc.Content) == 0 || doc.Content[0].ShortTag() == "!!null"
}

// whitespaceHint describes the first character that looks like a space but is not one in YAML. It
// returns "" if there is none.
func whitespaceHint(text string) string {
	line := 0
	for content := range strings.Lines(text) {
		line++
		for _, r := range content {
			if r > unicode.MaxASCII && textfile.Invisible(r) {
				return fmt.Sprintf("; line %d has the character %U, which only looks like a space", line, r)
			}
		}
		if rest := strings.TrimLeft(content, " \t"); strings.Contains(content[:len(content)-len(rest)], "\t") {
			return fmt.Sprintf("; line %d begins with a tab, YAML wants spaces", line)
		}
	}
	return ""
}

// scalars returns the values of a setting as written. On error, line is that of the invalid value.
func scalars(n *yaml.Node) (values []string, line int, err error) {
	switch {
	case n.Kind == yaml.AliasNode:
		return scalars(n.Alias)
	case n.Kind == yaml.SequenceNode:
		for _, item := range n.Content {
			more, line, err := scalars(item)
			if err != nil {
				return nil, line, err
			}
			values = append(values, more...)
		}
		return values, n.Line, nil
	case n.Kind == yaml.MappingNode && len(n.Content) > 0:
		return nil, n.Line, fmt.Errorf("must be a value or a list of values; an argument is written %s=value", n.Content[0].Value)
	case n.Kind != yaml.ScalarNode || n.ShortTag() == "!!null":
		return nil, n.Line, errors.New("must be a value or a list of values; leave the line out for the default")
	}
	text := strings.TrimFunc(n.Value, func(r rune) bool { return r != ' ' && textfile.Invisible(r) })
	return []string{text}, n.Line, nil
}

// setValues sets a flag to the values from the file.
func setValues(flags *pflag.FlagSet, name string, values []string) error {
	flag := flags.Lookup(name)
	kind := flag.Value.Type()
	switch {
	case len(values) == 0: // an empty list
		return nil
	case kind == addressType || kind == networkType: // one per IP family
		values = []string{strings.Join(values, ",")}
	case kind == "stringArray" || kind == namesType || kind == poolType:
	case len(values) > 1:
		return fmt.Errorf("takes one value, the list has %d", len(values))
	case kind == "bool":
		values[0] = normalizeBool(values[0])
	case kind == "int":
		values[0] = normalizeInt(values[0])
	}
	for _, value := range values {
		err := flags.Set(name, value)
		if _, ok := errors.AsType[*strconv.NumError](err); ok {
			_ = flag.Value.Set(flag.DefValue) // the failed Set left 0, which would cause a second error
			return fmt.Errorf("%q is not %s", value, map[string]string{"bool": "true or false", "int": "a whole number"}[kind])
		}
		if err != nil && kind == "duration" {
			_ = flag.Value.Set(flag.DefValue) // as above
			return fmt.Errorf("%q is not a duration; write it with a unit, such as 30s", value)
		}
		if invalid, ok := errors.AsType[*pflag.InvalidValueError](err); ok {
			return fmt.Errorf("%q: %w", value, invalid.Unwrap())
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// normalizeBool converts YAML 1.1's boolean words to true or false.
func normalizeBool(text string) string {
	switch strings.ToLower(text) {
	case "y", "yes", "on":
		return "true"
	case "n", "no", "off":
		return "false"
	default:
		return text
	}
}

// normalizeInt rewrites a whole number without exponent, fraction or leading zeros, which would
// make it octal.
func normalizeInt(text string) string {
	if f, err := strconv.ParseFloat(text, 64); err == nil && f == math.Trunc(f) {
		return strconv.FormatFloat(f, 'f', 0, 64)
	}
	return text
}
