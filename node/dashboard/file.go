package dashboard

import (
	"crypto/sha256"
	"embed"
	"encoding/base64"
	"fmt"
	"io/fs"
	"os"
	"strings"
	"sync"

	"github.com/mootkube/moot/node/atomicfile"
)

//go:embed page
var sources embed.FS

// source is the page before a record is put into it.
type source struct {
	html, style, script string
}

var readSource = sync.OnceValue(func() source {
	read := func(names ...string) string {
		var text strings.Builder
		for _, name := range names {
			data, err := sources.ReadFile("page/" + name)
			if err != nil {
				panic(err) // the file is embedded
			}
			text.Write(data)
		}
		return text.String()
	}
	return source{
		html: read("page.html"), style: read("page.css"),
		script: read("elements.js", "record.js", "cards.js", "timeline.js", "tables.js", "main.js"),
	}
})

// policy returns a Content-Security-Policy that allows only the page's own script and style, plus
// the directives in more.
func policy(more string) string {
	hash := func(text string) string {
		sum := sha256.Sum256([]byte(text))
		return "'sha256-" + base64.StdEncoding.EncodeToString(sum[:]) + "'"
	}
	s := readSource()
	return "default-src 'none'; " + more + "script-src " + hash(s.script) + "; style-src " + hash(s.style) +
		"; img-src data:; base-uri 'none'; form-action 'none'"
}

// document puts a policy and an encoded record into the page.
func document(policy string, record []byte) []byte {
	s := readSource()
	return []byte(strings.NewReplacer(
		"{{policy}}", policy, "{{style}}", s.style, "{{script}}", s.script, "{{record}}", string(record),
	).Replace(s.html))
}

// file returns a self-contained page.
func file(r Record) ([]byte, error) {
	record, err := encode(&r, 0, "", 0)
	if err != nil {
		return nil, err
	}
	return document(policy(""), record), nil
}

// WriteFile writes the page and the record as one HTML file that works without a network. It
// replaces an existing file atomically.
func WriteFile(path string, r Record) error {
	text, err := file(r)
	if err != nil {
		return err
	}
	if there, err := os.Stat(path); err == nil && !there.Mode().IsRegular() {
		return fmt.Errorf("write %s: it exists and is not a regular file", path)
	}
	if err := atomicfile.Write(path, text, 0o644&^umask()); err != nil {
		return fmt.Errorf("write page %s: %w", path, err)
	}
	return nil
}

// umask returns the process's umask, which atomicfile does not apply. It reads /proc because the
// system call cannot read the mask without changing it. Without /proc it returns a strict mask.
func umask() fs.FileMode {
	status, _ := os.ReadFile("/proc/self/status")
	_, value, _ := strings.Cut(string(status), "\nUmask:")
	var mask fs.FileMode
	if _, err := fmt.Sscanf(value, "%o", &mask); err != nil {
		return 0o077
	}
	return mask
}
