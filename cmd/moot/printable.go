package main

import (
	"fmt"
	"reflect"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf16"
)

// printable makes v safe for a terminal. Strings from the cluster can contain characters that move
// the cursor, change colours or reverse the text direction; it replaces them with Go escapes such
// as \x1b. It also modifies what v points to, but skips maps. For JSON use [escapeJSON].
func printable[T any](v T) T {
	escape(reflect.ValueOf(&v).Elem())
	return v
}

func escape(v reflect.Value) {
	if !v.CanSet() {
		return
	}
	switch v.Kind() {
	case reflect.String:
		v.SetString(escapeText(v.String()))
	case reflect.Pointer:
		escape(v.Elem())
	case reflect.Struct:
		for _, field := range v.Fields() {
			escape(field)
		}
	case reflect.Slice:
		if v.Type().Elem().Kind() == reflect.Uint8 { // JSON that is printed in a table
			v.SetBytes([]byte(escapeText(string(v.Bytes()))))
			return
		}
		for i := range v.Len() {
			escape(v.Index(i))
		}
	}
}

func escapeText(text string) string {
	var b strings.Builder
	for _, r := range text {
		if unicode.IsPrint(r) {
			b.WriteRune(r)
			continue
		}
		quoted := strconv.QuoteRuneToASCII(r)
		b.WriteString(quoted[1 : len(quoted)-1])
	}
	return b.String()
}

// escapeJSON replaces the unsafe characters that JSON allows in strings with \u escapes. The
// decoded values stay the same.
func escapeJSON(data []byte) string {
	var b strings.Builder
	for _, r := range string(data) {
		if r < 0x7f || unicode.IsPrint(r) {
			b.WriteRune(r)
			continue
		}
		for _, unit := range utf16.AppendRune(nil, r) {
			fmt.Fprintf(&b, `\u%04x`, unit)
		}
	}
	return b.String()
}

// errorText returns the printable text of an error. It preserves line breaks and indentation.
func errorText(err error) string {
	lines := strings.Split(err.Error(), "\n")
	for i, line := range lines {
		text := strings.TrimLeft(line, "\t")
		lines[i] = line[:len(line)-len(text)] + printable(text)
	}
	return strings.Join(lines, "\n")
}
