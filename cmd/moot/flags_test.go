package main

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/pflag"

	"github.com/mootkube/moot/node/config"
	"github.com/mootkube/moot/node/preflight"
)

// load reads settings from a command line and a configuration file.
func load(t *testing.T, file string, args ...string) (options, error) {
	t.Helper()
	dir := t.TempDir()
	path := filepath.Join(dir, "config.yaml")
	if err := os.WriteFile(path, []byte(file), 0o600); err != nil {
		t.Fatal(err)
	}
	opts := options{Config: config.Default()}
	opts.DataDir = dir
	flags := pflag.NewFlagSet("up", pflag.ContinueOnError)
	opts.addFlags(flags)
	if err := flags.Parse(append(args, "--config", path)); err != nil {
		t.Fatal(err)
	}
	return opts, opts.load(flags)
}

func loaded(t *testing.T, file string, args ...string) options {
	t.Helper()
	opts, err := load(t, file, args...)
	if err != nil {
		t.Fatalf("%q: %v", file, err)
	}
	return opts
}

func TestNumbersInTheFileStayAsTheyAre(t *testing.T) {
	opts := loaded(t, "node-name: 20261129\nport: 7444\nservice-xdp: true\n")
	if opts.NodeName != "20261129" || opts.Port != 7444 || !opts.ServiceXDP {
		t.Errorf("name %q, port %d, XDP %v", opts.NodeName, opts.Port, opts.ServiceXDP)
	}
}

func TestCommandLineTokenTakesPrecedence(t *testing.T) {
	token := filepath.Join(t.TempDir(), "token")
	if err := os.WriteFile(token, []byte("\ufeff\""+testToken+"\" \r\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	for want, args := range map[string][]string{testToken: {"--token-file", token}, "given": {"--token", "given"}, "old": nil} {
		opts := loaded(t, "join: 192.0.2.10:7443\ntoken: old\n", args...)
		if err := opts.loadToken(); err != nil || opts.Token != want {
			t.Errorf("%q: token %q, %v", args, opts.Token, err)
		}
	}
	opts := loaded(t, "join: 192.0.2.10:7443\ntoken-file: "+token+"\n", "--token", "given")
	if err := opts.loadToken(); err != nil || opts.Token != "given" {
		t.Errorf("token %q, %v", opts.Token, err)
	}
}

var testToken = "moot1." + strings.Repeat("ab", 32) + ".0a1b2c3d4e." + strings.Repeat("5c", 16)

func TestReadToken(t *testing.T) {
	path := filepath.Join(t.TempDir(), "token")
	for text, says := range map[string]string{testToken + "\n": "", " \r\n": "empty", "token: x": "copy the whole", "caf\xe9": "save the file as UTF-8"} {
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		stdin, err := os.Open(path)
		if err != nil {
			t.Fatal(err)
		}
		defer stdin.Close() //nolint:errcheck // it was only read
		for _, from := range []string{path, "-"} {
			name := strings.Replace(from, "-", "standard input", 1)
			token, err := readToken(from, stdin)
			if says == "" && (err != nil || token != testToken) {
				t.Errorf("%s: %q, %v", name, token, err)
			}
			if says != "" && (err == nil || !strings.Contains(err.Error(), says) || !strings.Contains(err.Error(), name)) {
				t.Errorf("%s with %q: %q, %v", name, text, token, err)
			}
		}
	}
	null, err := os.Open(os.DevNull)
	if err != nil {
		t.Fatal(err)
	}
	defer null.Close() //nolint:errcheck // it was only read
	if _, err := readToken("-", null); err == nil || !strings.Contains(err.Error(), "nothing is piped") {
		t.Errorf("no piped input: %v", err)
	}
}

// TestSettle checks that errors from the command line and from the node are reported together.
func TestSettle(t *testing.T) {
	path := filepath.Join(t.TempDir(), "config.yaml")
	if err := os.WriteFile(path, []byte("node-name: N 1\nlog-level: loud\nport: x\ndata-dir: "+t.TempDir()+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	opts := options{Config: config.Default()}
	flags := pflag.NewFlagSet("check", pflag.ContinueOnError)
	opts.addFlags(flags)
	if err := flags.Parse([]string{"--config", path, "--join", "192.0.2.1:7443", "--node-ip", "192.0.2.10", "--kubelet-arg", "node-labels=a b=c"}); err != nil {
		t.Fatal(err)
	}
	_, err := opts.settle(t.Context(), flags)
	findings := settingFindings(err)
	if len(findings) != 6 {
		t.Errorf("%d findings, want 6: %v", len(findings), findings)
	}
	for _, want := range []string{"--node-ip 192.0.2.10: no interface", ":3: port: ", `--log-level "loud"`, "--join needs a token", `--node-name "N 1"`, "invalid node labels"} {
		if !slices.ContainsFunc(findings, func(f preflight.Finding) bool {
			return f.Severity == preflight.Fail && strings.Contains(f.Detail, want)
		}) {
			t.Errorf("%v: lacks %s", findings, want)
		}
	}
}
