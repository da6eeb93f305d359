package atomicfile

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/iotest"

	"golang.org/x/sys/unix"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func stat(t *testing.T, path string) fs.FileInfo {
	t.Helper()
	info, err := os.Lstat(path)
	must(t, err)
	return info
}

func wantFile(t *testing.T, path, content string, mode fs.FileMode) {
	t.Helper()
	data, err := os.ReadFile(path)
	must(t, err)
	if got := stat(t, path).Mode(); string(data) != content || got != mode {
		t.Errorf("the file has %q and mode %v, want %q and %v", data, got, content, mode)
	}
}

func wantNames(t *testing.T, dir string, want ...string) {
	t.Helper()
	entries, err := os.ReadDir(dir)
	must(t, err)
	var got []string
	for _, entry := range entries {
		got = append(got, entry.Name())
	}
	if !slices.Equal(got, want) {
		t.Errorf("the directory has %q, want %q", got, want)
	}
}

func TestWriteReplacesContentAndMode(t *testing.T) {
	defer unix.Umask(unix.Umask(0o077))
	dir := t.TempDir()
	path := filepath.Join(dir, "file")
	for _, step := range []struct {
		content string
		mode    fs.FileMode
	}{{"first", 0o644}, {"a longer one", 0o400}, {"short", 0o755}, {"", 0o600}} {
		must(t, Write(path, []byte(step.content), step.mode))
		wantFile(t, path, step.content, step.mode)
		wantNames(t, dir, "file")
	}
}

func TestReaderKeepsTheOldContent(t *testing.T) {
	path := filepath.Join(t.TempDir(), "file")
	must(t, Write(path, []byte("old"), 0o600))
	reader, err := os.Open(path)
	must(t, err)
	defer func() { _ = reader.Close() }()
	must(t, Write(path, []byte("new"), 0o600))
	if data, err := io.ReadAll(reader); err != nil || string(data) != "old" {
		t.Errorf("read %q, %v", data, err)
	}
}

func TestFailedCopyChangesNothing(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, "file")
	must(t, Write(path, []byte("old"), 0o600))
	broken := errors.New("broken")
	if err := Copy(path, io.MultiReader(strings.NewReader("half"), iotest.ErrReader(broken)), 0o644); !errors.Is(err, broken) {
		t.Errorf("got %v, want the reader's error", err)
	}
	wantFile(t, path, "old", 0o600)
	wantNames(t, dir, "file")
}

func TestFailedWriteLeavesNoTemporaryFile(t *testing.T) {
	dir := t.TempDir()
	must(t, os.Mkdir(filepath.Join(dir, "directory"), 0o700))
	for _, name := range []string{"directory", "missing/file"} {
		if Write(filepath.Join(dir, name), []byte("new"), 0o600) == nil {
			t.Errorf("wrote to %s", name)
		}
		wantNames(t, dir, "directory")
	}
}

type readerFunc func([]byte) (int, error)

func (f readerFunc) Read(p []byte) (int, error) { return f(p) }

func TestCopyViaKeepsTheTemporaryFileElsewhere(t *testing.T) {
	via, dir := t.TempDir(), t.TempDir()
	look := readerFunc(func([]byte) (int, error) {
		wantNames(t, dir)
		if found, _ := filepath.Glob(filepath.Join(via, "*"+Suffix)); len(found) != 1 {
			t.Errorf("temporary files: %q", found)
		}
		return 0, io.EOF
	})
	path := filepath.Join(dir, "file")
	must(t, CopyVia(via, path, io.MultiReader(strings.NewReader("new"), look), 0o640))
	wantFile(t, path, "new", 0o640)
	wantNames(t, via)
}

func TestSwapReplaces(t *testing.T) {
	for name, prepare := range map[string]func(path string) error{
		"no file":       func(string) error { return nil },
		"a public file": func(path string) error { return Write(path, []byte("old"), 0o644) },
		"a link":        func(path string) error { return os.Symlink("other", path) },
		"a torn spare":  func(path string) error { return Write(path+Suffix, []byte("left by a crash"), 0o600) },
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			path := filepath.Join(dir, "file")
			must(t, prepare(path))
			for _, content := range []string{"the longest comes first", "shorter", "short", ""} {
				must(t, Swap(path, []byte(content)))
				wantFile(t, path, content, 0o600)
				wantNames(t, dir, "file", "file"+Suffix)
			}
		})
	}
}

// A full disk has no room for another file.
func TestSwapNeedsNoNewFileAfterTheFirstCall(t *testing.T) {
	path := filepath.Join(t.TempDir(), "file")
	must(t, Swap(path, []byte("one")))
	file, spare := stat(t, path), stat(t, path+Suffix)
	if spare.Size() != file.Size() {
		t.Errorf("the spare reserves %d bytes, want %d", spare.Size(), file.Size())
	}
	must(t, Swap(path, []byte("two")))
	if !os.SameFile(spare, stat(t, path)) || !os.SameFile(file, stat(t, path+Suffix)) {
		t.Error("the two files were not exchanged")
	}
}

func TestFailedSwapKeepsTheOldContent(t *testing.T) {
	path := filepath.Join(t.TempDir(), "file")
	must(t, Write(path, []byte("old"), 0o600))
	must(t, os.Mkdir(path+Suffix, 0o700))
	if Swap(path, []byte("new")) == nil {
		t.Error("no error without a spare")
	}
	wantFile(t, path, "old", 0o600)
}

func TestSwapLeavesADirectoryAlone(t *testing.T) {
	path := filepath.Join(t.TempDir(), "directory")
	must(t, os.Mkdir(path, 0o700))
	if err := Swap(path, []byte("new")); err == nil || !stat(t, path).IsDir() {
		t.Errorf("the directory was replaced: %v", err)
	}
}
