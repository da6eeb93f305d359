package failover

import (
	"context"
	"crypto/tls"
	"errors"
	"net/netip"
	"sync"
	"time"
)

const (
	// tryNext is how long to wait for an answer before also trying the next server. After an error,
	// the next server is tried immediately.
	tryNext = 300 * time.Millisecond
	// answerWithin bounds the wait for one server.
	answerWithin = 3 * time.Second
	// backoffAfterFailure is how long no servers are probed after none has answered. A client that retries then
	// gets its error immediately.
	backoffAfterFailure = 5 * time.Second
)

// Chooser selects the API server for the clients of one process. It is safe for concurrent use.
type Chooser struct {
	first    netip.AddrPort // is preferred
	onSwitch func(netip.AddrPort)

	mu      sync.Mutex
	servers []netip.AddrPort
	chosen  netip.AddrPort // zero when a choice has to be made
	none    time.Time      // when no server answered
}

// NewChooser returns a chooser for at least one server. It prefers the first, and calls tell when
// it chooses another.
func NewChooser(servers []netip.AddrPort, onSwitch func(netip.AddrPort)) *Chooser {
	return &Chooser{first: servers[0], servers: servers, onSwitch: onSwitch}
}

// Learn replaces all servers except the first. Long-running clients call it when the members
// change.
func (c *Chooser) Learn(others []netip.AddrPort) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.servers = []netip.AddrPort{c.first}
	for _, server := range others {
		if server != c.first {
			c.servers = append(c.servers, server)
		}
	}
}

// server returns the server to use. If none is chosen, it blocks for up to a few seconds until one
// answers. If none answers, it returns the first, so that the user sees that server's error.
func (c *Chooser) server(ctx context.Context, config *tls.Config) netip.AddrPort {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.chosen.IsValid() {
		return c.chosen
	}
	if !c.none.IsZero() && time.Since(c.none) < backoffAfterFailure {
		return c.first
	}
	found, err := firstOf(ctx, c.servers, tryNext, func(ctx context.Context, server netip.AddrPort) error {
		return probeTLS(ctx, server, config)
	})
	if err != nil {
		if ctx.Err() == nil {
			c.none = time.Now()
		}
		return c.first
	}
	c.chosen, c.none = found, time.Time{}
	if found != c.first {
		c.onSwitch(found)
	}
	return found
}

// drop makes the next request choose again, unless another server has been chosen meanwhile.
func (c *Chooser) drop(server netip.AddrPort) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.chosen == server {
		c.chosen = netip.AddrPort{}
	}
}

// probeTLS opens a TLS connection and closes it.
func probeTLS(ctx context.Context, server netip.AddrPort, config *tls.Config) error {
	ctx, cancel := context.WithTimeout(ctx, answerWithin)
	defer cancel()
	conn, err := (&tls.Dialer{Config: config}).DialContext(ctx, "tcp", server.String())
	if err != nil {
		return err
	}
	return conn.Close()
}

// firstOf returns the first server for which try succeeds. It starts the next attempt after a
// failure or after pause, and cancels the remaining attempts when it returns.
func firstOf(ctx context.Context, servers []netip.AddrPort, pause time.Duration, try func(context.Context, netip.AddrPort) error) (netip.AddrPort, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	type result struct {
		server netip.AddrPort
		err    error
	}
	results := make(chan result, len(servers))
	next := time.NewTimer(0)
	defer next.Stop()
	var errs []error
	for waiting := servers; len(errs) < len(servers); {
		select {
		case <-next.C:
			if len(waiting) == 0 {
				continue
			}
			server := waiting[0]
			waiting = waiting[1:]
			go func() { results <- result{server, try(ctx, server)} }()
			next.Reset(pause)
		case r := <-results:
			if r.err == nil {
				return r.server, nil
			}
			errs = append(errs, r.err)
			next.Reset(0)
		case <-ctx.Done():
			return netip.AddrPort{}, ctx.Err()
		}
	}
	return netip.AddrPort{}, errors.Join(errs...)
}
