// Package wire frames the messages between members and encodes the values in them.
//
// It defines no messages. Packages gossip, exchange and history each define their own.
package wire

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
)

// Kind identifies the type of a message within a protocol.
type Kind byte

// A message consists of the length of its body, its kind and the body.
const (
	headBytes  = 5
	MaxMessage = 96 << 20 // large enough for the largest record
	firstBytes = 1 << 20  // initial buffer size for an incoming message
)

// ErrMalformed means that the peer sent an invalid message.
var ErrMalformed = errors.New("malformed message from a member")

// Begin appends a message header to b. Append the body, then call [End].
func Begin(b []byte, k Kind) []byte { return append(b, 0, 0, 0, 0, byte(k)) }

// End fills in the length of the message in b[start:].
func End(b []byte, start int) []byte {
	binary.BigEndian.PutUint32(b[start:], uint32(len(b)-start-headBytes))
	return b
}

// Message returns a complete message. body writes its content.
func Message(k Kind, body func(*Writer)) []byte {
	w := Writer{B: Begin(nil, k)}
	body(&w)
	return End(w.B, 0)
}

// Read reads one message of at most limit bytes. It allocates memory as data arrives, not for the
// declared length.
func Read(r *bufio.Reader, limit int) (Kind, []byte, error) {
	var head [headBytes]byte
	if _, err := io.ReadFull(r, head[:]); err != nil {
		return 0, nil, err
	}
	n := int(binary.BigEndian.Uint32(head[:4]))
	if n > limit {
		return 0, nil, fmt.Errorf("%w: %d bytes, at most %d allowed", ErrMalformed, n, limit)
	}
	body := make([]byte, min(n, firstBytes))
	for have := 0; ; {
		if _, err := io.ReadFull(r, body[have:]); err != nil {
			if errors.Is(err, io.EOF) {
				err = io.ErrUnexpectedEOF
			}
			return 0, nil, err
		}
		if have = len(body); have == n {
			return Kind(head[4]), body, nil
		}
		grown := make([]byte, min(n, 2*have))
		copy(grown, body)
		body = grown
	}
}
