package node

import (
	"cmp"
	"context"
	"net"
	"path/filepath"

	"github.com/mootkube/moot/gossip"
	mootnet "github.com/mootkube/moot/node/net"
	"github.com/mootkube/moot/node/peerimage"
	"github.com/mootkube/moot/node/runtime"
	"github.com/mootkube/moot/node/version"
)

// externalRuntimeComponent prepares an external runtime, which is already running, for this node.
func (n *Node) externalRuntimeComponent(ctx context.Context, cfg runtime.Config) (component, error) {
	var err error
	if n.external, err = runtime.Describe(ctx, n.cfg.ExternalRuntime()); err != nil {
		return component{}, err
	}
	return component{name: "container runtime", stopWithin: quickStop, run: func(ctx context.Context, ready func()) error {
		err := n.external.Prepare(ctx, cfg)
		if err == nil && n.cfg.Network != mootnet.ModeNone {
			network := mootnet.DefaultConfig()
			err = network.ReserveConflist()
		}
		if ctx.Err() != nil {
			return nil
		}
		if err != nil {
			return err
		}
		ready()
		<-ctx.Done()
		return nil
	}}, nil
}

func (n *Node) runtimeComponent(ctx context.Context, r *replica) (component, error) {
	cfg := runtime.DefaultConfig()
	cfg.Log, cfg.Version = n.log, version.Moot
	cfg.DataDir, cfg.StateDir, cfg.Socket = n.cfg.DataDir, n.cfg.StateDir, n.cfg.RuntimeSocket()
	cfg.RegistryDirs, cfg.Peers = []string{n.cfg.RegistryDir}, r.images
	cfg.SystemdCgroup = n.systemdCgroup()
	if !runtime.HasHelper() {
		cfg.Helper = n.cfg.Program
	}
	if n.cfg.ExternalRuntime() != "" {
		return n.externalRuntimeComponent(ctx, cfg)
	}
	if n.cfg.Network != mootnet.ModeNone {
		cfg.CNIConfDir = n.cfg.CNIConfDir()
	}
	containerd, err := runtime.New(cfg)
	if err != nil {
		return component{}, err
	}
	return component{name: "containerd", stopWithin: slowStop, run: untilReady(containerd.Run, containerd.Ready())}, nil
}

// helperProgram returns the path of the helper binary, which the runtime component installs.
func (n *Node) helperProgram() string {
	return filepath.Join(cmp.Or(n.external.CNIBinDir, runtime.DefaultConfig().CNIBinDir), "moot")
}

func (n *Node) systemdCgroup() bool {
	if n.external.CgroupDriver != "" {
		return n.external.CgroupDriver == "systemd"
	}
	return n.cfg.CgroupDriver == "systemd" || n.cfg.CgroupDriver == "auto" && runtime.SystemdCgroups()
}

// shareImages serves and fetches images on the members' port, if the configuration allows
// it. The embedded runtime gets the exchange from r.images.
func (n *Node) shareImages(r *replica, cfg *gossip.Config) {
	if !n.cfg.PeerImages || n.cfg.ExternalRuntime() != "" {
		return
	}
	r.images = peerimage.New(peerimage.Config{
		Name: cfg.Name, Log: n.log,
		Peers: func() (names []string) {
			for _, m := range r.agent.Members() {
				if m.State == gossip.StateAlive && !m.Self {
					names = append(names, m.Name)
				}
			}
			return names
		},
		Dial: func(ctx context.Context, member string) (net.Conn, error) {
			return r.agent.Dial(ctx, member, gossip.ProtocolImages)
		},
	})
	cfg.Handlers[gossip.ProtocolImages] = r.images.Serve
}
