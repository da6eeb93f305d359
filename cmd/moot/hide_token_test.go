package main

import (
	"bytes"
	"os"
	"os/exec"
	"strings"
	"testing"
)

// TestHideToken re-executes itself with a secret, because only arguments from the kernel are
// writable. Another argument contains the secret as a substring.
func TestHideToken(t *testing.T) {
	const secret, env = "0a1b2c", "MOOT_TEST_HIDE"
	for _, form := range [][]string{{"--token=" + secret}, {"--token", secret}} {
		if os.Getenv(env) != "" {
			break
		}
		args := append([]string{"-test.run=^TestHideToken$", "--", "--data-dir=/srv/" + secret}, form...)
		cmd := exec.CommandContext(t.Context(), os.Args[0], args...)
		cmd.Env = append(os.Environ(), env+"=1")
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Errorf("%v: %s", err, out)
		}
	}
	if os.Getenv(env) == "" {
		return
	}
	last := os.Args[len(os.Args)-1]
	if kept := hideToken(os.Args, strings.TrimPrefix(last, "--token=")); kept != secret {
		t.Errorf("hideToken returned %q, want the secret", kept)
	}
	shown, err := os.ReadFile("/proc/self/cmdline")
	if err != nil || !bytes.HasSuffix(shown, []byte("xxxxxx\x00")) || !bytes.Contains(shown, []byte("--data-dir=/srv/"+secret)) {
		t.Errorf("the process list shows %q, %v", shown, err)
	}
}
