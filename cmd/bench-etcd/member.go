package main

import (
	"bufio"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"net/url"
	"os"
	"path/filepath"
	"runtime/debug"
	"runtime/pprof"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/server/v3/embed"
	"go.uber.org/zap"
	"golang.org/x/sync/errgroup"

	"github.com/mootkube/moot/gossip"
	"github.com/mootkube/moot/gossip/crdt"
	"github.com/mootkube/moot/gossip/etcd"
	"github.com/mootkube/moot/gossip/store"
)

// member configures a child process: one member of a server, or the only one if it has no peers.
type member struct {
	side    string
	number  int    // from 1
	dir     string // its data directory, with its identity files
	socket  string
	profile string
	peers   []netip.AddrPort // of all members, including this one

	termStatus *atomic.Pointer[func() termStatus] // in the child, once it is ready
}

// termStatus is a member's current term, and whether it is the leader.
type termStatus struct {
	term  string
	leads bool
}

func (s termStatus) String() string { return fmt.Sprint(s.term, " ", s.leads) }

// ready tells the parent that the member serves.
func (m member) ready(now func() termStatus) {
	m.termStatus.Store(&now)
	fmt.Println("ready")
}

func (m member) addr() netip.AddrPort { return m.peers[m.number-1] }

func memberName(number int) string { return fmt.Sprintf("m%d", number) }

// serve runs in the child until its standard input ends. Each input line requests its [termStatus].
func (m member) serve(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	m.termStatus = new(atomic.Pointer[func() termStatus])
	go func() {
		defer cancel()
		for in := bufio.NewScanner(os.Stdin); in.Scan(); {
			fmt.Println((*m.termStatus.Load())())
		}
	}()
	if m.profile != "" {
		f, err := os.Create(m.profile)
		if err != nil {
			return err
		}
		defer func() { _ = f.Close() }()
		if err := pprof.StartCPUProfile(f); err != nil {
			return err
		}
		defer pprof.StopCPUProfile()
	}
	switch m.side {
	case "moot":
		return m.serveMoot(ctx)
	case "etcd":
		return m.serveEtcd(ctx)
	case "floor":
		return m.serveFloor(ctx)
	}
	return fmt.Errorf("there is no server %q", m.side)
}

// gcPercent is what the daemon sets while it is busy, see cmd/moot; etcd leaves it
// at Go's 100.
const gcPercent = 200

func (m member) serveMoot(ctx context.Context) error {
	debug.SetGCPercent(gcPercent)
	cfg := store.DefaultConfig(filepath.Join(m.dir, "data"))
	cfg.Node = crdt.NodeNumber(m.number)
	var agent *gossip.Agent
	if len(m.peers) > 0 {
		cfg.DelayReply = func(rev int64, release func()) { agent.AwaitPeerAck(rev, release) }
	}
	s, err := store.Open(cfg)
	if err != nil {
		return err
	}
	serving := etcd.DefaultConfig()
	serving.Socket, serving.Store, serving.Log = m.socket, s, slog.New(slog.DiscardHandler)
	server, err := etcd.New(serving)
	if err != nil {
		return errors.Join(err, s.Close())
	}
	if len(m.peers) > 0 {
		if agent, err = m.agent(s); err != nil {
			return errors.Join(err, s.Close())
		}
	}
	group, ctx := errgroup.WithContext(ctx)
	last, stop := context.WithCancel(context.WithoutCancel(ctx))
	defer stop()
	group.Go(func() error { return s.Run(last) })
	group.Go(func() error { return server.Run(last) })
	group.Go(func() error {
		defer stop()
		return takePart(ctx, agent)
	})
	group.Go(func() error {
		select {
		case <-server.Ready():
		case <-ctx.Done():
			return nil
		}
		if agent == nil || connected(ctx, agent, len(m.peers)) && s.Fresh(ctx) == nil {
			m.ready(func() termStatus {
				term := s.Position().Terms.Last()
				return termStatus{term.String(), term.Leader == cfg.Node}
			})
		}
		return nil
	})
	err = group.Wait()
	if agent != nil {
		acks := agent.Status().Acks
		fmt.Printf("%d batches of writes were answered once a peer had them on disk, %d after waiting for none, %d after waiting in vain\n", acks.Peer, acks.Alone, acks.TimedOut)
	}
	return errors.Join(err, s.Close())
}

// takePart runs the agent, if there is one, until ctx ends. It then hands over leadership before
// the rest stops, as the daemon does.
func takePart(ctx context.Context, agent *gossip.Agent) error {
	if agent == nil {
		<-ctx.Done()
		return nil
	}
	running, stop := context.WithCancel(context.WithoutCancel(ctx))
	defer stop()
	defer context.AfterFunc(ctx, func() {
		_ = agent.Restarting(time.Minute) // on failure the others detect the stop
		stop()
	})()
	return agent.Run(running)
}

// agent returns this member's gossip agent for a cluster on loopback.
func (m member) agent(s *store.Store) (*gossip.Agent, error) {
	cert, err := tls.LoadX509KeyPair(filepath.Join(m.dir, certFile), filepath.Join(m.dir, keyFile))
	if err != nil {
		return nil, err
	}
	authority, err := os.ReadFile(filepath.Join(m.dir, authorityFile))
	if err != nil {
		return nil, err
	}
	pool := x509.NewCertPool()
	pool.AppendCertsFromPEM(authority)
	cfg := gossip.DefaultConfig()
	cfg.Name, cfg.Number = memberName(m.number), crdt.NodeNumber(m.number)
	cfg.StartTime, cfg.Cluster, cfg.Version = crdt.TimestampAt(time.Now()), "bench", "v1.0.0"
	cfg.Bind, cfg.Seeds = m.addr(), func() []netip.AddrPort { return m.peers }
	cfg.Identity = func() (*tls.Certificate, *x509.CertPool, error) { return &cert, pool, nil }
	cfg.Keys = [][]byte{make([]byte, 32)} // no secret is needed for a short run on loopback
	cfg.Store, cfg.Shared = gossip.Replicate(s), s
	return gossip.New(cfg)
}

// connected waits until count members all tail each other.
func connected(ctx context.Context, agent *gossip.Agent, count int) bool {
	select {
	case <-agent.Ready():
	case <-ctx.Done():
		return false
	}
	tick := time.NewTicker(20 * time.Millisecond)
	defer tick.Stop()
	for {
		streams := 0
		for _, m := range agent.Status().Members {
			if m.Follows && m.Followed {
				streams++
			}
		}
		if streams == count-1 {
			return true
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return false
		}
	}
}

func (m member) serveEtcd(ctx context.Context) error {
	cfg := embed.NewConfig()
	cfg.Dir = filepath.Join(m.dir, "data")
	cfg.Name = memberName(m.number)
	cfg.ZapLoggerBuilder = embed.NewZapLoggerBuilder(zap.NewNop())
	client := url.URL{Scheme: "unix", Path: m.socket}
	peer := url.URL{Scheme: "unix", Path: m.socket + "p"}
	cfg.InitialCluster = cfg.Name + "=" + peer.String()
	if len(m.peers) > 0 {
		peer = url.URL{Scheme: "https", Host: m.addr().String()}
		cfg.PeerAutoTLS = true
		var all []string
		for i, p := range m.peers {
			all = append(all, fmt.Sprintf("%s=https://%s", memberName(i+1), p))
		}
		cfg.InitialCluster = strings.Join(all, ",")
	}
	cfg.ListenClientUrls, cfg.AdvertiseClientUrls = []url.URL{client}, []url.URL{client}
	cfg.ListenPeerUrls, cfg.AdvertisePeerUrls = []url.URL{peer}, []url.URL{peer}
	cfg.QuotaBackendBytes = 8 << 30
	server, err := embed.StartEtcd(cfg)
	if err != nil {
		return err
	}
	defer server.Close()
	select {
	case <-server.Server.ReadyNotify():
		m.ready(func() termStatus {
			return termStatus{strconv.FormatUint(server.Server.Term(), 10), server.Server.Leader() == server.Server.MemberID()}
		})
	case <-ctx.Done():
		return nil
	}
	select {
	case err := <-server.Err():
		return err
	case <-ctx.Done():
		return nil
	}
}
