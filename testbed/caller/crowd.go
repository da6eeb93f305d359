package caller

import (
	"bufio"
	"context"
	"net"
	"net/http"
	"sync"
	"time"
)

const (
	perSecond     = 100                    // total requests of a Crowd
	nextAddress   = 250 * time.Millisecond // connect timeout before trying the next address
	crowdPatience = time.Second            // request timeout
)

// Crowd is a set of clients of one service with several addresses. Like a browser, each client
// keeps using the address that last responded, and tries the next when that fails.
type Crowd struct {
	// Addresses are hosts and ports, at least one.
	Addresses []string
	// Dial connects from the clients' network.
	Dial func(ctx context.Context, network, address string) (net.Conn, error)
	// Note is called after each request, from several goroutines.
	Note func(began time.Time, answer Answer, err error)
}

// Run runs all clients until ctx ends, at a total of a hundred requests a second.
func (c *Crowd) Run(ctx context.Context) {
	var all sync.WaitGroup
	defer all.Wait()
	number := 2 * len(c.Addresses)
	for i := range number {
		all.Go(func() { c.ask(ctx, i%len(c.Addresses), time.Second*time.Duration(number)/perSecond) })
	}
}

// ask runs one client. It tries the address with the index favourite first.
func (c *Crowd) ask(ctx context.Context, favourite int, every time.Duration) {
	tick := time.NewTicker(every)
	defer tick.Stop()
	for {
		began := time.Now()
		one, cancel := context.WithDeadline(ctx, began.Add(crowdPatience))
		answer, err := c.request(one, &favourite)
		cancel()
		if ctx.Err() != nil {
			return
		}
		c.Note(began, answer, err)
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
	}
}

// request sends a request over a new connection, to the favourite address or, if that fails, the
// next.
func (c *Crowd) request(ctx context.Context, favourite *int) (a Answer, err error) {
	conn, err := c.connect(ctx, favourite)
	if err != nil {
		return a, err
	}
	defer func() { _ = conn.Close() }()
	if deadline, ok := ctx.Deadline(); ok {
		if err := conn.SetDeadline(deadline); err != nil {
			return a, err
		}
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://web/who", nil)
	if err != nil {
		return a, err
	}
	if err := req.Write(conn); err != nil {
		return a, err
	}
	resp, err := http.ReadResponse(bufio.NewReader(conn), req)
	if err != nil {
		return a, err
	}
	return readAnswer(resp)
}

func (c *Crowd) connect(ctx context.Context, favourite *int) (conn net.Conn, err error) {
	for range c.Addresses {
		one, cancel := context.WithTimeout(ctx, nextAddress)
		conn, err = c.Dial(one, "tcp", c.Addresses[*favourite])
		cancel()
		if err == nil {
			return conn, nil
		}
		if ctx.Err() != nil {
			break // this one had no time to answer
		}
		*favourite = (*favourite + 1) % len(c.Addresses)
	}
	return nil, err
}
