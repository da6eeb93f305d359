package wire

import (
	"net"
	"time"
)

// chunkBytes is how much of a message is written under one deadline.
const chunkBytes = 256 << 10

// Conn is a connection that fails when a read or write makes no progress for too long. The deadline
// applies to each chunk, because a whole message can take much longer on a slow link.
type Conn struct {
	net.Conn
	Silence time.Duration // timeout for reads
	Stuck   time.Duration // timeout for writes
	Heard   func()        // called whenever data has arrived; may be nil
}

func (c *Conn) Read(b []byte) (int, error) {
	if err := c.SetReadDeadline(time.Now().Add(c.Silence)); err != nil {
		return 0, err
	}
	n, err := c.Conn.Read(b)
	if n > 0 && c.Heard != nil {
		c.Heard()
	}
	return n, err
}

func (c *Conn) Write(b []byte) (int, error) {
	for done := 0; ; {
		if err := c.SetWriteDeadline(time.Now().Add(c.Stuck)); err != nil {
			return done, err
		}
		n, err := c.Conn.Write(b[done:min(done+chunkBytes, len(b))])
		if done += n; err != nil || done == len(b) {
			return done, err
		}
	}
}
