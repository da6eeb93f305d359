package textfile

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestDecode(t *testing.T) {
	const want = "# café\nport: 7444\n"
	for name, data := range map[string]string{
		"plain":                 want,
		"byte order mark":       "\ufeff" + want,
		"Windows line ends":     strings.ReplaceAll(want, "\n", "\r\n"),
		"old Mac line ends":     strings.ReplaceAll(want, "\n", "\r"),
		"UTF-16, little endian": "\xff\xfe" + utf16(want, 0),
		"UTF-16, big endian":    "\xfe\xff" + utf16(want, 1),
	} {
		if got, err := Decode([]byte(data)); got != want || err != nil {
			t.Errorf("%s: %q, %v", name, got, err)
		}
	}
	for data, line := range map[string]string{
		"port: 1\n# caf\xe9\n": "line 2: byte 0xe9",
		utf16("port: 1\n", 0):  "line 1: byte 0x00", // without a byte order mark
	} {
		if got, err := Decode([]byte(data)); err == nil || !strings.Contains(err.Error(), line) || !strings.Contains(err.Error(), "save the file as UTF-8") {
			t.Errorf("%q: %q, %v, want an error with %q", data, got, err, line)
		}
	}
}

// utf16 encodes text whose characters are below U+0100, with the low byte first or second.
func utf16(text string, low int) string {
	var b strings.Builder
	for _, r := range text {
		pair := [2]byte{}
		pair[low] = byte(r)
		b.Write(pair[:])
	}
	return b.String()
}

func TestRead(t *testing.T) {
	path := filepath.Join(t.TempDir(), "file")
	if _, err := Read(path); !os.IsNotExist(err) {
		t.Errorf("no file: %v", err)
	}
	if err := os.WriteFile(path, make([]byte, maxSize+1), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := Read(path); err == nil || !strings.Contains(err.Error(), path+": larger than") {
		t.Errorf("a huge file: %v", err)
	}
}
