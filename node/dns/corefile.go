package dns

import (
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"regexp"
	"slices"
	"strings"

	"github.com/coredns/caddy/caddyfile"

	"github.com/mootkube/moot/node/textfile"
)

// DefaultCorefile is the configuration a cluster starts with, for users to edit
// in the ConfigMap kube-system/coredns.
func DefaultCorefile(domain string) string {
	return fmt.Sprintf(`.:53 {
    errors
    kubernetes %[1]s in-addr.arpa ip6.arpa {
        pods insecure
        fallthrough in-addr.arpa ip6.arpa
        ttl 30
    }
    import custom/*.override
    forward . /etc/resolv.conf {
        max_concurrent 1000
    }
    cache 30 {
        disable success %[1]s
        disable denial %[1]s
    }
    loadbalance
}
import custom/*.server
`, domain)
}

// environment holds the node's settings that a user's Corefile lacks.
type environment struct {
	listen     []netip.Addr
	kubeconfig string
	upstream   []string // replaces the host's resolv.conf; empty if that has no nameserver
}

// maxCorefile bounds what is parsed. A ConfigMap holds 1 MiB at most.
const maxCorefile = 1 << 20

// forbiddenPlugins lists the plugins that must not run inside the daemon, with the reason.
func forbiddenPlugins() map[string]string {
	return map[string]string{
		"loop":       "it ends the process when it finds a loop",
		"reload":     "the ConfigMap is watched",
		"debug":      "it lets a panic end the process",
		"health":     "it opens another port",
		"ready":      "it opens another port",
		"prometheus": "it opens another port",
		"pprof":      "it opens another port",
	}
}

// rewrite turns a user's Corefile into one for this node. The notes, for the log, say what it
// removed and why. custom holds the data of the ConfigMap coredns-custom.
func rewrite(corefile string, custom map[string]string, env environment) (out string, notes []string, err error) {
	text, err := includeCustom(corefile, custom)
	if err != nil {
		return "", nil, fmt.Errorf("parse Corefile: %w", err)
	}
	if len(text) > maxCorefile {
		return "", nil, fmt.Errorf("parse Corefile: %d bytes, at most %d", len(text), maxCorefile)
	}
	if err := checkImports(text); err != nil {
		return "", nil, err
	}
	blocks, err := caddyfile.Parse("Corefile", strings.NewReader(text), directives())
	if err != nil {
		return "", nil, fmt.Errorf("parse Corefile: %w", err)
	}
	if len(blocks) == 0 {
		return "", nil, errors.New("parse Corefile: no server block")
	}
	var b strings.Builder
	for _, block := range blocks {
		notes = append(notes, adapt(block.Tokens, env)...)
		if err := printBlock(&b, block); err != nil {
			return "", nil, err
		}
	}
	return b.String(), notes, nil
}

var customImport = regexp.MustCompile(`(?m)^[ \t]*import[ \t]+(?:[^\s"#{}]*/)?\*\.(override|server)[ \t]*$`)

// includeCustom replaces the lines "import …*.override" and "import …*.server"
// by the entries of coredns-custom with that ending, in the order of their
// names: the convention of other distributions, where these are files.
func includeCustom(corefile string, custom map[string]string) (string, error) {
	// The text may come from a file that an editor saved in another encoding.
	corefile, err := textfile.Decode([]byte(corefile))
	if err != nil {
		return "", err
	}
	included := customImport.ReplaceAllStringFunc(corefile, func(line string) string {
		ending := ".override"
		if strings.Contains(line, "*.server") {
			ending = ".server"
		}
		var b strings.Builder
		for _, name := range slices.Sorted(maps.Keys(custom)) {
			if !strings.HasSuffix(name, ending) {
				continue
			}
			text, wrong := textfile.Decode([]byte(custom[name]))
			if wrong != nil {
				err = errors.Join(err, fmt.Errorf("%s of coredns-custom: %w", name, wrong))
			}
			b.WriteString(text)
			b.WriteByte('\n')
		}
		return b.String()
	})
	return included, err
}

// checkImports rejects all imports except snippets of the same text, because the parser would read
// files of the host.
func checkImports(text string) error {
	tokens := caddyfile.NewDispenser("Corefile", strings.NewReader(text))
	snippets := map[string]bool{}
	var imports []string
	for tokens.Next() {
		switch word := tokens.Val(); {
		case len(word) > 2 && word[0] == '(' && word[len(word)-1] == ')':
			snippets[word[1:len(word)-1]] = true
		case word == "import":
			if !tokens.NextArg() {
				return fmt.Errorf("parse Corefile: line %d: import without a name", tokens.Line())
			}
			imports = append(imports, tokens.Val())
		}
	}
	for _, name := range imports {
		if !snippets[name] {
			return fmt.Errorf("parse Corefile: import %s: only snippets of the Corefile, and *.override and *.server of coredns-custom, can be imported", name)
		}
	}
	return nil
}

// adapt changes one server block's directives to run inside the daemon.
func adapt(directives map[string][]caddyfile.Token, env environment) (notes []string) {
	for name, why := range forbiddenPlugins() {
		if _, used := directives[name]; used {
			delete(directives, name)
			notes = append(notes, fmt.Sprintf("plugin %s left out: %s", name, why))
		}
	}
	slices.Sort(notes)
	if _, set := directives["bind"]; !set && len(env.listen) > 0 {
		bind := []caddyfile.Token{{Text: "bind", Line: 1}}
		for _, a := range env.listen {
			bind = append(bind, caddyfile.Token{Text: a.String(), Line: 1})
		}
		directives["bind"] = bind
	}
	delete(directives, filterDirective)
	if tokens, used := directives["kubernetes"]; used {
		directives["kubernetes"] = withKubeconfig(tokens, env.kubeconfig)
		directives[filterDirective] = reachabilityDirective(tokens)
	}
	if tokens, used := directives["forward"]; used {
		forward, dropped := withUpstream(tokens, env.upstream)
		if dropped {
			notes = append(notes, "plugin forward left out: the host has no nameserver")
		}
		if directives["forward"] = forward; len(forward) == 0 {
			delete(directives, "forward")
		}
	}
	return notes
}

// withKubeconfig tells the kubernetes plugin how to reach the API, unless the
// user did.
func withKubeconfig(tokens []caddyfile.Token, kubeconfig string) []caddyfile.Token {
	last := len(tokens) - 1
	for _, t := range tokens {
		if t.Text == "kubeconfig" || t.Text == "endpoint" {
			return tokens
		}
	}
	line := tokens[last].Line
	option := []caddyfile.Token{{Text: "kubeconfig", Line: line + 1}, {Text: kubeconfig, Line: line + 1}}
	if tokens[last].Text != "}" {
		return slices.Concat(tokens, []caddyfile.Token{{Text: "{", Line: line}}, option, []caddyfile.Token{{Text: "}", Line: line + 2}})
	}
	return slices.Concat(tokens[:last], option, []caddyfile.Token{{Text: "}", Line: line + 2}})
}

// reachabilityDirective returns the directive of [reachabilityFilter] for the zones of the
// kubernetes plugin in the same block.
func reachabilityDirective(kubernetes []caddyfile.Token) []caddyfile.Token {
	out := []caddyfile.Token{{Text: filterDirective, Line: 1}}
	for i, t := range kubernetes {
		if i == 0 {
			continue
		}
		if t.Text == "{" || newLine(kubernetes[i-1], t) {
			break
		}
		out = append(out, caddyfile.Token{Text: t.Text, Line: 1})
	}
	return out
}

// withUpstream replaces the host's resolv.conf in forward directives with upstream. It drops these
// directives if upstream is empty.
func withUpstream(tokens []caddyfile.Token, upstream []string) (out []caddyfile.Token, dropped bool) {
	for _, directive := range splitDirectives("forward", tokens) {
		hostConf := slices.IndexFunc(directive, func(t caddyfile.Token) bool { return isHostResolvConf(t.Text) })
		if hostConf >= 0 && len(upstream) == 0 {
			dropped = true
			continue
		}
		for _, t := range directive {
			if !isHostResolvConf(t.Text) {
				out = append(out, t)
				continue
			}
			for _, to := range upstream {
				t.Text = to
				out = append(out, t)
			}
		}
	}
	return out, dropped
}

func isHostResolvConf(word string) bool { return slices.Contains(HostResolvConfs(), word) }
