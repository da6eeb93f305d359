package gossip

import (
	"bytes"
	"fmt"
	"log"
	"log/slog"
	"net/netip"
	"strings"
	"sync/atomic"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/hashicorp/serf/serf"
)

// serf is tuned to detect a dead node within three seconds among 50 members, without declaring an
// overloaded machine dead. A member is probed about twice per probe interval. If it does not answer
// directly, through three others or over TCP, it is suspect for three intervals times log10 of the
// member count, and can refute the suspicion in that time. Lifeguard (Dadgar et al., 2018) is on: a
// slow member probes less often, and a suspicion that nobody confirms lasts longer.
const (
	probeInterval  = 300 * time.Millisecond
	probeTimeout   = 150 * time.Millisecond
	suspicionMult  = 3
	suspicionMax   = 8
	gossipInterval = 100 * time.Millisecond
	gossipNodes    = 4
	retransmitMult = 5
	pushPull       = 15 * time.Second
	streamTimeout  = 5 * time.Second
	dialTimeout    = 2 * time.Second
	leaveDelay     = 300 * time.Millisecond
	reclaimAfter   = time.Second    // a dead member's name may come back at another address
	leftFor        = 24 * time.Hour // how long members that left are remembered
)

// newSerf starts serf on the port of r.
func (a *Agent) newSerf(r *running) error {
	a.mu.Lock()
	tags := a.metadata.tags()
	a.mu.Unlock()
	keyring, err := memberlist.NewKeyring(a.cfg.Keys, a.cfg.Keys[0])
	if err != nil {
		return fmt.Errorf("create gossip keyring: %w", err)
	}
	logger := log.New(&hashiLog{limited: limitedLog{log: a.log}}, "", 0)
	ml := memberlist.DefaultLANConfig()
	ml.Transport = r.transport
	ml.Label = label(a.cfg.Cluster)
	ml.BindAddr, ml.BindPort = a.advertise().Addr().String(), int(a.advertise().Port())
	ml.AdvertiseAddr, ml.AdvertisePort = ml.BindAddr, ml.BindPort
	ml.Keyring = keyring
	ml.EnableCompression = false // it allocates 64 KB for each packet, and probes do not shrink
	ml.ProbeInterval, ml.ProbeTimeout = probeInterval, probeTimeout
	ml.SuspicionMult, ml.SuspicionMaxTimeoutMult = suspicionMult, suspicionMax
	ml.GossipInterval, ml.GossipNodes, ml.RetransmitMult = gossipInterval, gossipNodes, retransmitMult
	ml.PushPullInterval = pushPull
	ml.TCPTimeout = streamTimeout
	ml.DeadNodeReclaimTime = reclaimAfter
	ml.Logger = logger

	g := &mergeFilter{self: a.cfg.Name, addr: a.advertise(), version: a.cfg.Version, removed: a.cfg.Removed, nameConflicts: make(chan netip.AddrPort, 4)}
	cfg := serf.DefaultConfig()
	cfg.NodeName = a.cfg.Name
	cfg.Tags = tags
	cfg.MemberlistConfig = ml
	cfg.Logger = logger
	cfg.Merge = g
	cfg.EventCh = a.events
	cfg.DisableCoordinates = true
	cfg.EnableNameConflictResolution = false // resolveNameConflict does this, by start time
	cfg.BroadcastTimeout = time.Second
	cfg.LeavePropagateDelay = leaveDelay
	cfg.ReconnectInterval = time.Hour // rejoin.go reconnects instead
	cfg.TombstoneTimeout = leftFor
	s, err := serf.Create(cfg)
	if err != nil {
		return fmt.Errorf("start membership: %w", err)
	}
	r.serf, r.mergeFilter, r.keyring = s, g, keyring
	return nil
}

// label marks the cluster's datagrams and gossip streams.
func label(cluster string) string { return "moot/" + cluster }

// advertise returns the address at which peers reach this node.
func (a *Agent) advertise() netip.AddrPort {
	if a.cfg.Advertise.IsValid() {
		return a.cfg.Advertise
	}
	return a.cfg.Bind
}

// readPeers returns serf's members except this node.
func (a *Agent) readPeers(s *serf.Serf) map[string]peer {
	members := s.Members()
	out := make(map[string]peer, len(members))
	for _, m := range members {
		if m.Name == a.cfg.Name {
			continue
		}
		ip, _ := netip.AddrFromSlice(m.Addr)
		p := peer{name: m.Name, addr: netip.AddrPortFrom(ip.Unmap(), m.Port), metadata: parseMetadata(m.Tags)}
		if !p.metadata.restart.IsZero() {
			p.metadata.restart = a.link(m.Name).toLocalTime(p.metadata.restart)
		}
		switch m.Status {
		case serf.StatusAlive:
			p.serfStatus = serfAlive
		case serf.StatusFailed:
			p.serfStatus = serfFailed
		case serf.StatusLeaving, serf.StatusLeft:
			p.serfStatus = serfLeft
		default:
			continue
		}
		out[m.Name] = p
	}
	return out
}

// mergeFilter is serf's merge delegate. It rejects members that cannot be in a cluster with this node.
type mergeFilter struct {
	self          string
	addr          netip.AddrPort
	version       string
	removed       func(machine string) bool
	nameConflicts chan netip.AddrPort // addresses at which another node may use this node's name
	refused       atomic.Pointer[error]
}

// NotifyMerge checks members before serf adds them. memberlist holds its locks during the call.
func (g *mergeFilter) NotifyMerge(members []*serf.Member) error {
	// A single member is either announcing itself or is one entry of a list that is checked in
	// turn. A whole list is not rejected, because its sender may not know of a removal yet.
	if len(members) == 1 && g.removed(members[0].Tags[tagMachine]) {
		return fmt.Errorf("member %s: %w", members[0].Name, ErrRemoved)
	}
	for _, m := range members {
		if err := compatible(g.version, m.Tags[tagVersion]); err != nil {
			err = fmt.Errorf("member %s: %w", m.Name, err)
			g.refused.Store(&err)
			return err
		}
		ip, _ := netip.AddrFromSlice(m.Addr)
		at := netip.AddrPortFrom(ip.Unmap(), m.Port)
		if m.Name != g.self || at == g.addr || m.Status == serf.StatusLeft {
			continue
		}
		g.reportNameConflict(at)
	}
	return nil
}

// reportNameConflict asks the rejoin loop to check an address for a node with this node's name.
func (g *mergeFilter) reportNameConflict(at netip.AddrPort) {
	select {
	case g.nameConflicts <- at:
	default:
	}
}

// refusal returns and clears the reason for the last rejection.
func (g *mergeFilter) refusal() error {
	if p := g.refused.Swap(nil); p != nil {
		return *p
	}
	return nil
}

// hashiLog forwards the log lines of serf and memberlist, at most one per second. They log a lot
// while members come and go.
type hashiLog struct{ limited limitedLog }

func (h *hashiLog) Write(line []byte) (int, error) {
	text := strings.TrimSpace(string(line))
	level, msg, ok := strings.Cut(text, "] ")
	switch {
	case !ok:
		msg = text
		fallthrough
	case level == "[WARN", level == "[ERR", level == "[ERROR":
		h.limited.write(slog.LevelInfo, msg)
	}
	return len(line), nil
}

// setKeys replaces the keys in the keyring. The first key encrypts.
func setKeys(ring *memberlist.Keyring, keys [][]byte) error {
	for _, k := range keys {
		if err := ring.AddKey(k); err != nil {
			return fmt.Errorf("add gossip key: %w", err)
		}
	}
	if err := ring.UseKey(keys[0]); err != nil {
		return fmt.Errorf("use gossip key: %w", err)
	}
	for _, held := range ring.GetKeys() {
		kept := false
		for _, k := range keys {
			kept = kept || bytes.Equal(k, held)
		}
		if kept {
			continue
		}
		if err := ring.RemoveKey(held); err != nil {
			return fmt.Errorf("remove gossip key: %w", err)
		}
	}
	return nil
}
