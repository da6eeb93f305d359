package main

import (
	"encoding/json"
	"errors"
	"testing"
	"time"

	"github.com/mootkube/moot/node/control"
)

func TestPrintable(t *testing.T) {
	for text, want := range map[string]string{
		"n1 (größer) → \\x1b":   "n1 (größer) → \\x1b",
		"\x1b[2Jgone":           `\x1b[2Jgone`,
		"a\tb\nREADY":           `a\tb\nREADY`,
		"\u009b31m":             `\u009b31m`, // the single-character control sequence introducer
		"\u202egnp.exe\u2066":   `\u202egnp.exe\u2066`,
		"hidden\u200b \ufeffme": `hidden\u200b \ufeffme`,
		"cut \xe2\x80":          "cut \ufffd\ufffd",
	} {
		if got := printable(text); got != want || printable(got) != want {
			t.Errorf("%q: %q, want %q", text, got, want)
		}
	}
	const odd = "\x1b\u009b\u202e\x7f\U000e0001 größer\n"
	data, err := json.MarshalIndent([]string{odd}, "", "  ")
	if err != nil {
		t.Fatal(err)
	}
	escaped := escapeJSON(data)
	var back []string
	if err := json.Unmarshal([]byte(escaped), &back); err != nil || back[0] != odd || escaped != "[\n  \"\\u001b\\u009b\\u202e\\u007f\\udb40\\udc01 größer\\n\"\n]" {
		t.Errorf("JSON: %s, %v", escaped, err)
	}
	for _, tt := range []struct {
		err  error
		want string
	}{
		{errors.Join(errors.New("a\r"), errors.New("b")), "a\\r\nb"},
		{errors.New("unknown command\n\nDid you mean this?\n\tsta\ttus\n"), "unknown command\n\nDid you mean this?\n\tsta\\ttus\n"}, // cobra's format
	} {
		if got := errorText(tt.err); got != tt.want {
			t.Errorf("%q, want %q", got, tt.want)
		}
	}
}

func TestPrintableWhole(t *testing.T) {
	var s control.Status
	const odd = `{"node":"\u001b","started":"2026-01-02T03:04:05Z","warnings":["\u001b"],"members":[{"name":"\u001b"}],"rotation":{"by":"\u001b"}}`
	if err := json.Unmarshal([]byte(odd), &s); err != nil {
		t.Fatal(err)
	}
	s = printable(s)
	for _, got := range []string{s.Node, s.Warnings[0], s.Members[0].Name, s.Rotation.By} {
		if got != `\x1b` {
			t.Errorf("%q", got)
		}
	}
	if !s.Started.Equal(time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)) {
		t.Errorf("a time became %s", s.Started)
	}
	list := printable([]control.Conflict{{Key: "\x1b", Lost: json.RawMessage("\"\u202e\"")}})
	if list[0].Key != `\x1b` || string(list[0].Lost) != `"\u202e"` {
		t.Errorf("%+v", list[0])
	}
}
