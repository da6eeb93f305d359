package proxy

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/client-go/tools/events"
	"k8s.io/kubernetes/pkg/proxy"
	"k8s.io/kubernetes/pkg/proxy/nftables"

	"github.com/mootkube/moot/ebpf"
	"github.com/mootkube/moot/node/net/balance"
)

// plane is a data plane: a proxy.Provider with the lifecycle functions that upstream lacks.
type plane struct {
	proxy.Provider
	ready <-chan struct{}                 // closed when the initial Services are served
	run   func(ctx context.Context) error // blocks until ctx ends
	lost  func([]lostEndpoint)            // receives the endpoints on unreachable nodes; may be nil
	close func()
}

// disconnectNew closes the TCP connections to the servers that are in now but not in before. It
// returns now.
func (p *plane) disconnectNew(before, now []netip.AddrPort) []netip.AddrPort {
	for _, addr := range now {
		if p.lost != nil && !slices.Contains(before, addr) {
			p.lost([]lostEndpoint{{addr: addr, protocol: corev1.ProtocolTCP}})
		}
	}
	return now
}

// kubePlane wraps a kube-proxy provider, whose loop cannot be stopped. watch runs beside it until
// its context ends.
func kubePlane(provider proxy.Provider, watch func(context.Context)) *plane {
	ready := make(chan struct{})
	close(ready) // kube-proxy writes its rules before its last Synced handler returns
	p := &plane{Provider: ingressFilter{provider}, ready: ready, close: func() {}}
	p.run = func(ctx context.Context) error {
		go provider.SyncLoop()
		watch(ctx)
		return nil
	}
	return p
}

// openBalancer opens the eBPF data plane.
func (p *Proxy) openBalancer(ctx context.Context, recorder events.EventRecorder) (*plane, error) {
	cgroup, err := cgroupV2()
	if err != nil {
		return nil, fmt.Errorf("mode %s: %w", EBPF, err)
	}
	if err := mountBPF(filepath.Dir(p.cfg.Pins)); err != nil {
		return nil, fmt.Errorf("mode %s: %w", EBPF, err)
	}
	kernel, err := ebpf.Open(ebpf.Config{Cgroup: cgroup, Pins: p.cfg.Pins, Memory: p.cfg.Memory, NoTCX: p.cfg.NoTCX, XDP: p.cfg.XDP, Addresses: p.cfg.NodeIPs, Log: p.cfg.Log})
	if err != nil {
		return nil, fmt.Errorf("mode %s: %w", EBPF, err)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	proxier, err := balance.New(balance.Config{
		NodeName: p.cfg.NodeName, NodeIPs: p.cfg.NodeIPs, Pods: p.cfg.ClusterCIDRs, Overlay: p.cfg.Overlay, NodeLocal: p.cfg.NodeLocal,
		Recorder: recorder, Log: p.cfg.Log,
	}, kernel)
	if err != nil {
		return nil, errors.Join(fmt.Errorf("mode %s: %w", EBPF, err), kernel.Close())
	}
	p.balancer = proxier
	return &plane{
		Provider: p.addSCTP(ctx, proxier, recorder), ready: proxier.Ready(), run: proxier.Run,
		lost: func(gone []lostEndpoint) { proxier.Disconnect(targets(gone)) },
		close: func() {
			p.mu.Lock()
			p.balancer = nil
			p.mu.Unlock()
			if err := kernel.Close(); err != nil {
				p.cfg.Log.Warn("the eBPF data plane was not closed cleanly", "err", err)
			}
		},
	}, nil
}

// addSCTP lets kube-proxy serve the SCTP ports, which the given provider ignores.
func (p *Proxy) addSCTP(ctx context.Context, to proxy.Provider, recorder events.EventRecorder) proxy.Provider {
	return &withSCTP{
		Provider: to,
		start: func() (proxy.Provider, error) {
			kube, err := p.kubeProxy(ctx, NFTables, recorder)
			if err != nil {
				return nil, err
			}
			go func() { _ = kube.run(ctx) }() // it does not fail
			return kube, nil
		},
		unused: func() { nftables.CleanupLeftovers(ctx) },
		refused: func(s *corev1.Service, err error) {
			recorder.Eventf(s, nil, corev1.EventTypeWarning, "ProtocolNotBalanced", "Balance",
				"SCTP is not balanced on node %s: %v; install the package nftables there and restart moot", p.cfg.NodeName, err)
		},
	}
}

func targets(gone []lostEndpoint) []ebpf.Target {
	var out []ebpf.Target
	for _, e := range gone {
		switch {
		case e.protocol == "TCP":
			out = append(out, ebpf.Target{Addr: e.addr, Protocol: ebpf.TCP, Opening: e.suspect})
		case e.protocol == "UDP" && !e.suspect: // UDP has no handshake to abort
			out = append(out, ebpf.Target{Addr: e.addr, Protocol: ebpf.UDP})
		}
	}
	return out
}

// cgroupV2 finds the mount point of cgroup v2, alone or beside cgroup v1. All processes of the node
// are below it.
func cgroupV2() (string, error) {
	mounts, err := os.ReadFile("/proc/self/mountinfo")
	if err != nil {
		return "", fmt.Errorf("find cgroup v2: %w", err)
	}
	best := ""
	for line := range strings.Lines(string(mounts)) {
		left, right, ok := strings.Cut(line, " - ")
		fields, kind := strings.Fields(left), strings.Fields(right)
		if !ok || len(fields) < 5 || len(kind) < 1 || kind[0] != "cgroup2" {
			continue
		}
		if best == "" || len(fields[4]) < len(best) {
			best = fields[4]
		}
	}
	if best == "" {
		return "", errors.New("find cgroup v2: it is not mounted; mount -t cgroup2 none /sys/fs/cgroup/unified")
	}
	return best, nil
}

// CheckMounts returns an error if a file system that the eBPF data plane needs is missing. It
// changes nothing.
func CheckMounts() error {
	_, err := cgroupV2()
	if _, statErr := os.Stat("/sys/fs/bpf"); statErr != nil {
		err = errors.Join(err, fmt.Errorf("find bpffs: %w", statErr))
	}
	return err
}

// mountBPF mounts a bpffs on dir unless there is one, as systemd does at boot.
func mountBPF(dir string) error {
	var fs unix.Statfs_t
	if err := unix.Statfs(dir, &fs); err != nil {
		return fmt.Errorf("find bpffs: %w", err)
	}
	if fs.Type == unix.BPF_FS_MAGIC {
		return nil
	}
	if err := unix.Mount("bpf", dir, "bpf", unix.MS_NOSUID|unix.MS_NODEV|unix.MS_NOEXEC, "mode=0700"); err != nil {
		return fmt.Errorf("mount bpffs on %s: %w", dir, err)
	}
	return nil
}
