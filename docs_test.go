package moot_test

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

var (
	codeBlock     = regexp.MustCompile("(?ms)^ *```.*?^ *```")
	codeSpan      = regexp.MustCompile("`[^`\n]*`")
	markdownLink  = regexp.MustCompile(`\]\(([^)\s]+)\)`)
	heading       = regexp.MustCompile(`(?m)^#+ +(.+)$`)
	notInAnchor   = regexp.MustCompile(`[^\pL\pN _-]`)
	sourceFileRef = regexp.MustCompile("`((?:[\\w-]+/)+[\\w-]+\\.(?:go|c|h))`")
)

// TestLinksResolve checks the file and the anchor of every relative link in the Markdown pages.
func TestLinksResolve(t *testing.T) {
	for _, page := range repoFiles(t, ".md") {
		text := codeSpan.ReplaceAllString(readProse(t, page), "")
		for _, link := range markdownLink.FindAllStringSubmatch(text, -1) {
			if strings.Contains(link[1], ":") { // a URL
				continue
			}
			file, anchor, _ := strings.Cut(link[1], "#")
			target := page
			if file != "" {
				target = filepath.Join(filepath.Dir(page), file)
			}
			if _, err := os.Stat(target); err != nil {
				t.Errorf("%s links to %s: %v", page, link[1], err)
			} else if anchor != "" && filepath.Ext(target) == ".md" && !slices.Contains(anchorsOf(t, target), anchor) {
				t.Errorf("%s links to %s: %s has no such heading", page, link[1], target)
			}
		}
	}
}

// TestMapNamesEveryPackage checks that each Go package outside testbed has a row in ARCHITECTURE.md.
func TestMapNamesEveryPackage(t *testing.T) {
	text := readProse(t, "ARCHITECTURE.md")
	seen := map[string]bool{".": true}
	for _, file := range repoFiles(t, ".go") {
		dir := filepath.Dir(file)
		if seen[dir] || strings.HasPrefix(file, "testbed/") {
			continue
		}
		seen[dir] = true
		if !strings.Contains(text, "\n| `"+dir+"` |") {
			t.Errorf("add a row for package %s to the map in ARCHITECTURE.md", dir)
		}
	}
}

// TestArchitectureNamesExistingFiles catches renames of the source files that ARCHITECTURE.md points to.
func TestArchitectureNamesExistingFiles(t *testing.T) {
	for _, ref := range sourceFileRef.FindAllStringSubmatch(readProse(t, "ARCHITECTURE.md"), -1) {
		if _, err := os.Stat(ref[1]); err != nil {
			t.Errorf("ARCHITECTURE.md names %s: %v", ref[1], err)
		}
	}
}

// repoFiles returns the files with the given extension. It skips hidden directories, test data,
// build output, and the work directories of the testbed's scripts.
func repoFiles(t *testing.T, ext string) []string {
	t.Helper()
	var files []string
	err := filepath.WalkDir(".", func(path string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		name := entry.Name()
		switch {
		case path == ".":
		case entry.IsDir() && (name[0] == '.' || name == "bin" || name == "testdata" || name == "work"):
			return filepath.SkipDir
		case !entry.IsDir() && filepath.Ext(name) == ext:
			files = append(files, path)
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return files
}

// readProse returns a Markdown page without its fenced code blocks.
func readProse(t *testing.T, page string) string {
	t.Helper()
	data, err := os.ReadFile(page)
	if err != nil {
		t.Fatal(err)
	}
	return codeBlock.ReplaceAllString(string(data), "")
}

// anchorsOf returns the anchors that GitHub generates for the headings of a page.
func anchorsOf(t *testing.T, page string) []string {
	t.Helper()
	var anchors []string
	for _, h := range heading.FindAllStringSubmatch(readProse(t, page), -1) {
		anchors = append(anchors, strings.ReplaceAll(notInAnchor.ReplaceAllString(strings.ToLower(h[1]), ""), " ", "-"))
	}
	return anchors
}
