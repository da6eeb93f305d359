package node

import (
	"cmp"
	"context"
	"errors"
	"path/filepath"
	"time"

	"github.com/mootkube/moot/gossip"
	"github.com/mootkube/moot/gossip/wake"
	"github.com/mootkube/moot/node/config"
	"github.com/mootkube/moot/node/dns"
	"github.com/mootkube/moot/node/kubelet"
	mootnet "github.com/mootkube/moot/node/net"
	"github.com/mootkube/moot/node/pki"
	"github.com/mootkube/moot/node/volume"
)

// kubeletComponent runs the kubelet. If the kubelet crashed the daemon several times in a row, it
// stays off for a while, so that the API can answer and report the reason.
func (n *Node) kubeletComponent(keys *pki.Bundle, members *gossip.Agent, admit kubelet.Admit, frozen func() []string) (component, error) {
	cfg := kubelet.DefaultConfig()
	cfg.Log, cfg.NodeName, cfg.NodeIPs = n.log, n.cfg.NodeName, n.cfg.NodeIPs()
	cfg.CloudProvider = n.cfg.CloudProvider
	cfg.CrashLoopFile = filepath.Join(n.cfg.DataDir, "kubelet-starts")
	// The kubelet recognizes CRI-O by the socket's path.
	cfg.RuntimeSocket, cfg.Kubeconfig = cmp.Or(n.cfg.ExternalRuntime(), n.cfg.RuntimeSocket()), keys.Kubelet
	cfg.ClientCA, cfg.ServingCert, cfg.ServingKey = keys.CA.Cert, keys.KubeletServing.Cert, keys.KubeletServing.Key
	cfg.ClusterDNS, cfg.ClusterDomain = n.cfg.DNSServiceIPs(), n.cfg.ClusterDomain
	cfg.CgroupRoot, cfg.ExtraArgs = n.cfg.CgroupRoot, n.cfg.KubeletArgs
	cfg.Refuses = n.removed.Refuses
	cfg.Admit, cfg.Frozen, cfg.ProxyDir = admit, frozen, filepath.Join(n.cfg.StateDir, config.CRIProxyDir)
	if n.systemdCgroup() {
		cfg.CgroupDriver = "systemd"
	}
	var err error
	cfg.ResolvConf, err = dns.PodResolvConf(dns.HostResolvConfs(), filepath.Join(n.cfg.DataDir, "dns"), n.cfg.DNSServiceIPs()[0])
	if err != nil {
		return component{}, err
	}
	problems := kubelet.Preflight(cfg)
	if err := kubelet.Fatal(problems); err != nil {
		return component{}, err
	}
	for _, p := range problems {
		n.log.Warn("kubelet check", "problem", p.String())
	}
	agent, err := kubelet.New(cfg)
	if err != nil {
		return component{}, err
	}
	return component{name: kubeletName, stopWithin: slowStop, run: func(ctx context.Context, ready func()) error {
		if n.cfg.Network == mootnet.ModeNone {
			// The user installs the network through this daemon's API. Report ready now, or the
			// service manager would stop the daemon first.
			n.board.setDegraded(networkName, "with --network none the Node is not ready until a CNI plugin has its configuration in /etc/cni/net.d")
			ready()
		}
		for {
			err := agent.Run(ctx, func() {
				n.board.setDegraded(kubeletName, "")
				n.board.setDegraded(networkName, "")
				n.announceKubelet(members, false)
				ready()
			})
			loop, ok := errors.AsType[*kubelet.CrashLoopError](err)
			if !ok {
				return err
			}
			n.serveAPIOnly(loop)
			n.announceKubelet(members, true)
			ready()
			if !wake.Sleep(ctx, time.Until(loop.Until)) {
				return nil
			}
		}
	}}, nil
}

// announceKubelet tells the other members, and so the leader, whether this node's kubelet is down.
func (n *Node) announceKubelet(members *gossip.Agent, down bool) {
	if err := members.SetNoPods(down); err != nil {
		n.log.Warn("could not announce the kubelet's state to the other members", "down", down, "err", err)
	}
}

// serveAPIOnly lets startup continue without a kubelet and reports the reason.
func (n *Node) serveAPIOnly(loop *kubelet.CrashLoopError) {
	n.log.Error("serving the API without a kubelet", "err", loop)
	n.board.setDegraded(kubeletName, loop.Error())
	n.apiOnlyOnce.Do(func() { close(n.apiOnly) })
}

func (n *Node) volumeComponent(keys *pki.Bundle) (component, error) {
	cfg := volume.DefaultConfig()
	cfg.NodeName, cfg.Kubeconfig, cfg.Log = n.cfg.NodeName, keys.Volume, n.log
	cfg.Dir = filepath.Join(n.cfg.DataDir, "volumes")
	provisioner, err := volume.New(cfg)
	if err != nil {
		return component{}, err
	}
	return component{name: "volumes", stopWithin: quickStop, run: func(ctx context.Context, ready func()) error {
		ready() // PersistentVolumeClaims wait for the provisioner anyway
		return provisioner.Run(ctx)
	}}, nil
}
