// Package node assembles the daemon from its components. It checks the host, creates the
// directories, starts the components in order, reports their status, and stops them in reverse
// order. README.md in this directory says which file does what.
//
// Data flow: settings arrive as a [config.Config]. Each component gets the few paths, addresses and
// sockets that it needs. Components talk to each other over the same sockets that other programs
// would use (etcd API, Kubernetes API, CRI), so their data does not pass through this package.
//
// Goroutines: [Node.Run] owns one per component. When it returns, each has ended or has been logged
// as abandoned.
//
// Limits: a node does not change a host that fails [preflight.Check], does not share a data directory with
// another daemon, and leaves pods running when it stops, unless the machine shuts down.
package node

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/mootkube/moot/gossip"
	"github.com/mootkube/moot/node/config"
	"github.com/mootkube/moot/node/control"
	"github.com/mootkube/moot/node/datadir"
	"github.com/mootkube/moot/node/join"
	"github.com/mootkube/moot/node/lockout"
	"github.com/mootkube/moot/node/monitor"
	"github.com/mootkube/moot/node/net/proxy"
	"github.com/mootkube/moot/node/pki"
	"github.com/mootkube/moot/node/preflight"
	"github.com/mootkube/moot/node/reset"
	"github.com/mootkube/moot/node/runtime"
	"github.com/mootkube/moot/node/upstreamlog"
	"github.com/mootkube/moot/node/version"
)

// Progress is one line of startup output.
type Progress struct {
	Ready bool          // the whole node is up: Name is the node's name
	Name  string        // the component that became ready
	Took  time.Duration // since that component started
	Notes []string      // extra lines for the user
}

// restartWindow is how long the other members wait for a stopped daemon to return.
const restartWindow = time.Minute

// Node is the daemon. Create it with [New] and start it with [Node.Run].
type Node struct {
	cfg        config.Config
	log        *slog.Logger
	progress   func(Progress)
	notifier   Notifier
	board      board
	control    *control.Server
	writes     *monitor.Writes
	newCluster bool // this start creates a new cluster
	newMember  bool // this start creates or joins a cluster

	memberMu sync.Mutex // guards the membership once components run

	leaving  atomic.Bool   // this node is leaving its cluster or was removed
	left     chan struct{} // closed when this node has left its cluster
	leftOnce sync.Once

	registerMu sync.Mutex // held while this node's member record or its inputs change

	removed lockout.Machines
	pingsMu sync.Mutex // held while the fence's pings are configured, so that the newest settings win

	services *proxy.Proxy     // set before components run
	external runtime.External // set before components run, if the runtime is external

	apiOnly     chan struct{} // closed when startup continues without a kubelet
	apiOnlyOnce sync.Once
}

// New validates the settings and returns a Node. It starts nothing and writes nothing.
func New(cfg config.Config, log *slog.Logger, progress func(Progress), notifier Notifier) (*Node, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	if !cfg.NodeIP.IsValid() {
		return nil, errors.New("--node-ip: not set")
	}
	n := &Node{cfg: cfg, log: log, progress: progress, notifier: notifier, apiOnly: make(chan struct{}), left: make(chan struct{})}
	n.board.tracker.Log, n.writes = log, monitor.NewWrites()
	n.board.status = control.Status{
		Node: cfg.NodeName, Address: cfg.NodeIP.String(), Versions: version.Read(),
		Started: time.Now(), Reason: "starting",
	}
	n.control = control.NewServer(n.board.read)
	return n, nil
}

// Run runs the node. It returns nil once ctx has ended and all components have stopped, [ErrLeft]
// if the node left its cluster, or the first failure. Call it only once per process.
func (n *Node) Run(ctx context.Context) (err error) {
	alive, stopFeeding := context.WithCancel(context.WithoutCancel(ctx))
	defer stopFeeding()
	go n.notifier.feedWatchdog(alive, func() { n.board.read(alive) }) // reading the status takes the main locks
	unlock, err := n.prepare()
	if err != nil {
		return err
	}
	defer unlock()
	member, err := n.enterCluster(ctx)
	if err != nil {
		if ctx.Err() != nil {
			return nil
		}
		return err
	}
	if err := n.cfg.BypassProxy(); err != nil {
		return err
	}
	if err := pki.InstallPending(n.cfg.PKIDir()); err != nil {
		return fmt.Errorf("install new keys: %w", err)
	}
	keys, err := n.issueKeys(member)
	if err != nil {
		return fmt.Errorf("prepare keys: %w", err)
	}
	upstreamlog.Redirect(n.log)
	replica, err := n.openReplica(member, keys)
	if err != nil {
		return err
	}
	defer func() {
		if !errors.Is(err, ErrLeft) {
			return
		}
		if failed := n.cfg.DeleteSecrets(); failed != nil {
			err = errors.Join(err, failed)
		}
	}()
	defer n.stopPingsIfGone()
	s := newStack(n.log, n.componentReady)
	defer func() { n.forgetAPIServers(err) }()
	defer s.stop()
	defer func() { n.logNotifyError(n.notifier.SendEnd(err, s.stopsWithin())) }()
	defer func() { n.depart(ctx, err, s, keys, replica) }()
	defer n.control.Open(nil)
	if err := n.startAll(ctx, s, keys, replica, member); err != nil {
		if ctx.Err() != nil {
			return nil
		}
		return err
	}
	n.announce(ctx, replica)
	ctx, end := context.WithCancelCause(ctx)
	defer end(nil)
	go func() {
		select {
		case <-n.left:
			end(ErrLeft)
		case <-ctx.Done():
		}
	}()
	if err := s.wait(ctx); err != nil {
		return err
	}
	if errors.Is(context.Cause(ctx), ErrLeft) {
		return ErrLeft
	}
	return nil
}

// announceRestart tells the other members that the daemon will be back. Its pods are not moved
// meanwhile, and another member takes over as leader at once.
func (n *Node) announceRestart(agent *gossip.Agent) {
	if n.leaving.Load() {
		return // it will not be back
	}
	if err := agent.Restarting(restartWindow); err != nil {
		n.log.Warn("could not announce the restart to the other members", "err", err)
	}
}

// handOver redirects this node's API and DNS clients to other nodes while the local servers still
// answer.
func (n *Node) handOver() {
	if n.services == nil {
		return
	}
	if err := n.services.HandOver(); err != nil {
		n.log.Warn("clients on this node have no API and no DNS until the daemon is back", "err", err)
	}
}

// prepare creates the directories, locks the data directory and checks the host.
func (n *Node) prepare() (unlock func(), err error) {
	found, listErr := reset.ListDirectories(&n.cfg)
	for _, dir := range []string{n.cfg.DataDir, n.cfg.StateDir} {
		if err := os.MkdirAll(dir, 0o711); err != nil {
			return nil, fmt.Errorf("create directory: %w; run it with sudo, or choose another directory", err)
		}
	}
	// Lock first, so that a second daemon reports the running daemon and not its busy ports.
	unlock, err = datadir.Lock(n.cfg.DataDir)
	if err != nil {
		return nil, err
	}
	if err := errors.Join(listErr, reset.RecordHost(&n.cfg, found)); err != nil {
		n.log.Warn("could not record the state of this machine; moot reset may not restore all of it", "err", err)
	}
	findings := preflight.Required(n.cfg)
	if err := preflight.Failed(findings); err != nil {
		unlock()
		return nil, err
	}
	for _, f := range findings {
		if f.Severity == preflight.Warn {
			n.log.Warn("host check", "name", f.Name, "detail", f.Detail, "hint", f.Hint)
		}
	}
	return unlock, nil
}

func (n *Node) componentReady(name string, took time.Duration) {
	n.board.update(func(s *control.Status) {
		s.Components = append(s.Components, control.ComponentStatus{Name: name, Seconds: took.Seconds()})
	})
	n.notify("STATUS=" + name + " ready")
	n.progress(Progress{Name: name, Took: took})
}

// announce reports to the user and to systemd that the node is up. On the first node of a new
// cluster it also prints the join command.
func (n *Node) announce(ctx context.Context, r *replica) {
	n.board.start()
	notes := []string{
		"kubeconfig " + n.cfg.KubeconfigPath(),
		"try        sudo moot kubectl get pods -A",
	}
	if n.newCluster {
		if command, err := n.joinCommand(ctx, r); err != nil {
			n.log.Warn("could not create a join token", "err", err)
		} else {
			notes = append(notes, "add a node  "+command)
		}
		notes = append(notes, "NOTE       this machine created a new cluster; to join an existing cluster instead, remove "+n.cfg.DataDir+" and start it with --join")
	}
	for _, d := range n.board.read(ctx).Degraded {
		notes = append(notes, "WITHOUT    "+d)
	}
	n.progress(Progress{Ready: true, Name: n.cfg.NodeName, Notes: notes})
	n.notify("READY=1", "STATUS=ready")
}

func (n *Node) notify(assignments ...string) { n.logNotifyError(n.notifier.Send(assignments...)) }

func (n *Node) logNotifyError(err error) {
	if err != nil {
		n.log.Warn("could not notify systemd", "err", err)
	}
}

// issueKeys creates or renews the node's keys and certificates as needed. It is safe to call while
// components run: they reload replaced files.
func (n *Node) issueKeys(m *datadir.Membership) (*pki.Bundle, error) {
	n.memberMu.Lock()
	defer n.memberMu.Unlock()
	params := n.pkiParams()
	machine, err := join.Machine(n.cfg.DataDir)
	if err != nil {
		return nil, err
	}
	params.Machine = machine.Hash()
	params.ExtraSANs = slices.Concat(params.ExtraSANs, m.APINames)
	return pki.Ensure(n.cfg.PKIDir(), params, time.Now())
}

func (n *Node) pkiParams() pki.Params {
	return pki.Params{
		NodeName:        n.cfg.NodeName,
		NodeIPs:         n.cfg.NodeIPs(),
		ServiceIP:       n.cfg.ServiceIPs(1)[0],
		ClusterDomain:   n.cfg.ClusterDomain,
		ExtraSANs:       slices.Concat(n.cfg.TLSSANs, n.cfg.SecondServiceIP()),
		APIPort:         n.cfg.APIPort,
		AdminKubeconfig: n.cfg.KubeconfigPath(),
	}
}
