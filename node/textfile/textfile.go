// Package textfile reads hand-written text files as editors and shells save them: UTF-8, or UTF-16
// with a byte order mark, with Unix or Windows line endings. The result is UTF-8 with "\n" line
// endings.
//
// For any other encoding it returns an error with the line number instead of guessing.
package textfile

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"unicode"
	"unicode/utf8"

	utf "golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// maxSize limits the file size. It equals the size limit of a ConfigMap.
const maxSize = 1 << 20

// Read returns the text of a file or a pipe. The error names the path.
func Read(path string) (string, error) {
	file, err := os.Open(path)
	if err != nil {
		return "", err
	}
	text, err := ReadFrom(file, path)
	return text, errors.Join(err, file.Close())
}

// ReadFrom returns the remaining text of a reader. name is used in errors.
func ReadFrom(in io.Reader, name string) (string, error) {
	data, err := io.ReadAll(io.LimitReader(in, maxSize+1))
	if err == nil && len(data) > maxSize {
		err = fmt.Errorf("larger than %d bytes; is it the right file?", maxSize)
	}
	var text string
	if err == nil {
		text, err = Decode(data)
	}
	if err != nil {
		return "", fmt.Errorf("read %s: %w", name, err)
	}
	return text, nil
}

// Decode returns data as plain text.
func Decode(data []byte) (string, error) {
	data, _, err := transform.Bytes(utf.BOMOverride(transform.Nop), data)
	if err != nil {
		return "", fmt.Errorf("decode text: %w", err)
	}
	for i := 0; i < len(data); {
		r, size := utf8.DecodeRune(data[i:])
		if r == 0 || r == utf8.RuneError && size == 1 {
			return "", fmt.Errorf("line %d: byte 0x%02x is not UTF-8 text; save the file as UTF-8", 1+bytes.Count(data[:i], []byte("\n")), data[i])
		}
		i += size
	}
	return strings.NewReplacer("\r\n", "\n", "\r", "\n").Replace(string(data)), nil
}

// Invisible reports whether a character is white space or has no glyph. Such characters often slip
// into copied text.
func Invisible(r rune) bool { return unicode.IsSpace(r) || unicode.Is(unicode.Cf, r) }
