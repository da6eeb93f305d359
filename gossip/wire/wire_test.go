package wire

import (
	"bufio"
	"bytes"
	"strings"
	"testing"
)

func TestMessageBounds(t *testing.T) {
	for what, b := range map[string]string{"that ends early": "\x00\xff\xff\xff\x04\x01\x02", "without an end": "\xff\xff\xff\xff\x01"} {
		if _, _, err := Read(bufio.NewReader(strings.NewReader(b)), MaxMessage); err == nil {
			t.Errorf("a message %s was accepted", what)
		}
	}
	for _, size := range []int{0, 1, firstBytes, 3*firstBytes + 1} {
		want := bytes.Repeat([]byte("a"), size)
		k, got, err := Read(bufio.NewReader(bytes.NewReader(Message(4, func(w *Writer) { w.B = append(w.B, want...) }))), MaxMessage)
		if err != nil || k != 4 || !bytes.Equal(got, want) {
			t.Errorf("wrote %d bytes, read %d of kind %d, %v", size, len(got), k, err)
		}
	}
}
