package primary

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"net"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// cluster runs real agents in simulated time. Names are letters, so a string is a set of nodes.
// The first daemon on each side leads. The test fails as soon as the identity runs twice.
type cluster struct {
	t          *testing.T
	tieBreaker TieBreaker
	witness    memoryWitness
	all        string
	registered string
	outdated   bool // a member does not know pins
	machines   map[rune]*machine
	streams    sync.WaitGroup

	mu           sync.Mutex
	changed      chan struct{}
	isolated     string
	fencesAnswer bool
	switchedOff  bool // every node is alone
}

type machine struct {
	fence memoryFence
	agent *Agent
	stop  func()

	// The cluster's lock guards these.
	serve     func(net.Conn) // nil without a daemon
	disk      State
	diskErr   error
	diskDelay time.Duration
	latency   time.Duration // applies to incoming data
	via       string        // its relay
}

// simulate runs a script with a formed cluster in which holder runs the identity and all want it.
func simulate(t *testing.T, all string, tieBreaker TieBreaker, holder rune, script func(*cluster)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		c := &cluster{t: t, tieBreaker: tieBreaker, all: all, registered: all, machines: map[rune]*machine{}, changed: make(chan struct{})}
		c.witness.id = "w"
		for i, name := range all {
			booted := time.Now().Add(-time.Duration(i+1) * time.Hour)
			c.machines[name] = &machine{latency: time.Millisecond, fence: memoryFence{
				clock: func() time.Duration { return time.Since(booted) }, started: c.checkOnce, wants: name == holder,
			}}
		}
		defer c.streams.Wait()
		defer c.partition("")
		defer c.kill(all)
		c.start(all)
		pass(2 * time.Second)
		c.expect(all, string(holder))
		for _, m := range c.machines {
			m.fence.with(func() { m.fence.wants = true })
		}
		script(c)
	})
}

func pass(d time.Duration) {
	<-time.After(d)
	synctest.Wait()
}

func (c *cluster) change(apply func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	apply()
	close(c.changed)
	c.changed = make(chan struct{})
}

func (c *cluster) partition(side string) { c.change(func() { c.isolated = side }) }

func (c *cluster) linkedLocked(a, b rune) bool {
	return (a == b || !c.switchedOff) && strings.ContainsRune(c.isolated, a) == strings.ContainsRune(c.isolated, b)
}

func (c *cluster) upstream(self rune) (string, <-chan struct{}) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if via := c.machines[self].via; via != "" {
		return via, c.changed
	}
	for _, name := range c.all {
		if c.machines[name].serve != nil && c.linkedLocked(self, name) {
			return string(name), c.changed
		}
	}
	return "", c.changed
}

func (c *cluster) dial(from, to rune) (net.Conn, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	serve := c.machines[to].serve
	if serve == nil || !c.linkedLocked(from, to) {
		return nil, errors.New("unreachable")
	}
	client, near := net.Pipe()
	server, far := net.Pipe()
	c.streams.Go(func() { c.forward(near, far, from, to) })
	c.streams.Go(func() { c.forward(far, near, to, from) })
	c.streams.Go(func() { serve(server) })
	return client, nil
}

func (c *cluster) renewFence(from, to rune, start time.Duration) (FenceReply, error) {
	c.mu.Lock()
	answers, latency := c.fencesAnswer && c.linkedLocked(from, to), c.machines[to].latency
	c.mu.Unlock()
	if !answers {
		return FenceReply{}, errors.New("unreachable")
	}
	<-time.After(latency)
	return c.machines[to].fence.renewDirectly(start), nil
}

// forward copies one direction of a connection. Like TCP, it delivers data delayed by a partition
// once the partition heals.
func (c *cluster) forward(in, out net.Conn, from, to rune) {
	queue := make(chan []byte, 64)
	c.streams.Go(func() {
		defer close(queue)
		for buffer := make([]byte, 4096); ; {
			n, err := in.Read(buffer)
			if err != nil {
				return
			}
			queue <- bytes.Clone(buffer[:n])
		}
	})
	for data := range queue {
		c.travel(from, to)
		_, _ = out.Write(data) // the other direction reports the end
	}
	c.travel(from, to)
	_ = out.Close()
}

func (c *cluster) travel(from, to rune) {
	for {
		c.mu.Lock()
		linked, changed, latency := c.linkedLocked(from, to), c.changed, c.machines[to].latency
		c.mu.Unlock()
		if linked {
			<-time.After(latency)
			return
		}
		<-changed
	}
}

func (c *cluster) save(m *machine, state State) error {
	c.mu.Lock()
	err, delay := m.diskErr, m.diskDelay
	if err == nil {
		m.disk = state
	}
	c.mu.Unlock()
	<-time.After(delay)
	return err
}

func (c *cluster) start(nodes string) {
	for _, name := range nodes {
		m := c.machines[name]
		if m.agent != nil {
			continue
		}
		self := members(string(name))[0]
		self.StopsWithin = testLease
		agent := New(Config{
			Self: self, TieBreaker: c.tieBreaker, Witness: &c.witness, Fence: &m.fence, State: m.disk,
			Save:     func(state State) error { return c.save(m, state) },
			Upstream: func() (string, <-chan struct{}) { return c.upstream(name) },
			Dial:     func(_ context.Context, to string) (net.Conn, error) { return c.dial(name, rune(to[0])) },
			RenewFence: func(_ context.Context, to Member, _ FenceReply, start time.Duration) (FenceReply, error) {
				return c.renewFence(name, rune(to.Name[0]), start)
			},
			Clock: m.fence.clock, Log: slog.New(slog.DiscardHandler),
		})
		ctx, cancel := context.WithCancel(c.t.Context())
		var running sync.WaitGroup
		m.agent, m.stop = agent, func() { cancel(); running.Wait() }
		c.register(string(name), c.registered)
		m.fence.with(func() { m.fence.runs = m.fence.runs || m.fence.pinned })
		c.checkOnce()
		c.change(func() { m.serve = func(conn net.Conn) { agent.Serve(ctx, conn) } })
		running.Go(func() { agent.Run(ctx) })
	}
}

// register sets the member list on the given nodes.
func (c *cluster) register(nodes, registered string, older ...string) {
	c.registered = registered
	for _, name := range nodes {
		if err := c.machines[name].agent.Register(members(registered), older, !c.outdated); err != nil {
			c.t.Error(err)
		}
	}
}

func (c *cluster) kill(nodes string) {
	for _, name := range nodes {
		if m := c.machines[name]; m.agent != nil {
			m.stop()
			c.change(func() { m.agent, m.serve = nil, nil })
		}
	}
}

func (c *cluster) powerOff(nodes string) {
	c.kill(nodes)
	for _, name := range nodes {
		f := &c.machines[name].fence
		f.with(func() { f.runs, f.frozen, f.armed = false, false, false })
	}
}

// leave shuts daemons down gracefully, all at the same time.
func (c *cluster) leave(nodes string) error {
	ctx, cancel := context.WithTimeout(c.t.Context(), testLease)
	defer cancel()
	errs := make([]error, len(nodes))
	var group sync.WaitGroup
	for i, name := range nodes {
		if agent := c.machines[name].agent; agent != nil {
			group.Go(func() {
				errs[i] = agent.Leave(ctx)
				<-time.After(20 * time.Millisecond) // the rest of the daemon shuts down
				c.kill(string(name))
			})
		}
	}
	group.Wait()
	return errors.Join(errs...)
}

func (c *cluster) running() (nodes string) {
	for _, name := range c.all {
		f := &c.machines[name].fence
		f.with(func() {
			if f.runs {
				nodes += string(name)
			}
		})
	}
	return nodes
}

func (c *cluster) primary() (nodes string) {
	for _, name := range c.all {
		if agent := c.machines[name].agent; agent != nil && agent.Status().Primary {
			nodes += string(name)
		}
	}
	return nodes
}

func (c *cluster) checkOnce() {
	if nodes := c.running(); len(nodes) > 1 {
		c.t.Errorf("the identity runs on all of %q", nodes)
	}
}

func (c *cluster) expect(primary, running string) {
	c.t.Helper()
	if p, r := c.primary(), c.running(); p != primary || r != running {
		c.t.Fatalf("%q are primary and the identity runs on %q; want %q and %q", p, r, primary, running)
	}
}

// settles calls expect after all old leases have expired.
func (c *cluster) settles(primary, running string) {
	c.t.Helper()
	pass(3 * testLease)
	c.expect(primary, running)
}

func (c *cluster) undisturbed() {
	c.t.Helper()
	for name, m := range c.machines {
		m.fence.with(func() {
			if m.fence.freezes+m.fence.kills > 0 {
				c.t.Errorf("the fence of %c has stopped a pod", name)
			}
		})
	}
}

func (c *cluster) says(name rune, text string) {
	c.t.Helper()
	if why := c.machines[name].agent.Status().Why; !strings.Contains(why, text) {
		c.t.Errorf("%c reports %q, want %q", name, why, text)
	}
}

func (c *cluster) must(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}
