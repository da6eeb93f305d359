package proxy

import (
	"context"
	"errors"
	"fmt"
	stdnet "net"
	"net/netip"
	"os"
	"os/exec"
	"slices"
	"strings"

	netnft "github.com/google/nftables"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/client-go/tools/events"
	utilsysctl "k8s.io/component-helpers/node/util/sysctl"
	kubeproxyv1alpha1 "k8s.io/kube-proxy/config/v1alpha1"
	"k8s.io/kubernetes/pkg/proxy"
	proxyconfig "k8s.io/kubernetes/pkg/proxy/apis/config"
	proxyconfigscheme "k8s.io/kubernetes/pkg/proxy/apis/config/scheme"
	"k8s.io/kubernetes/pkg/proxy/healthcheck"
	"k8s.io/kubernetes/pkg/proxy/iptables"
	"k8s.io/kubernetes/pkg/proxy/metaproxier"
	"k8s.io/kubernetes/pkg/proxy/nftables"
	proxyutil "k8s.io/kubernetes/pkg/proxy/util"
	utiliptables "k8s.io/kubernetes/pkg/util/iptables"

	"github.com/mootkube/moot/ebpf"
)

// upstreamConfig returns kube-proxy's default configuration with Moot's changes.
func upstreamConfig(cfg *Config, mode Mode) (*proxyconfig.KubeProxyConfiguration, error) {
	versioned := &kubeproxyv1alpha1.KubeProxyConfiguration{}
	proxyconfigscheme.Scheme.Default(versioned)
	out := &proxyconfig.KubeProxyConfiguration{}
	if err := proxyconfigscheme.Scheme.Convert(versioned, out, nil); err != nil {
		return nil, fmt.Errorf("build proxy defaults: %w", err)
	}
	out.Mode = proxyconfig.ProxyMode(mode)
	out.HostnameOverride = cfg.NodeName
	out.DetectLocalMode = proxyconfig.LocalModeClusterCIDR
	for _, cidr := range cfg.ClusterCIDRs {
		out.DetectLocal.ClusterCIDRs = append(out.DetectLocal.ClusterCIDRs, cidr.String())
	}
	// All of the node's addresses serve NodePorts, whatever network they are on.
	out.NodePortAddresses = nil
	out.HealthzBindAddress, out.MetricsBindAddress = "", ""
	return out, nil
}

// newPlane opens the data plane of the first mode that works on this host.
func (p *Proxy) newPlane(ctx context.Context, recorder events.EventRecorder) (*plane, Serving, error) {
	modes := []Mode{p.cfg.Mode}
	if p.cfg.Mode == Auto {
		modes = []Mode{EBPF, NFTables, IPTables}
	}
	var errs []error
	for _, mode := range modes {
		var pl *plane
		var err error
		if mode == EBPF {
			pl, err = p.openBalancer(ctx, recorder)
		} else {
			pl, err = p.kubeProxy(ctx, mode, recorder)
		}
		if err == nil {
			serving := Serving{Mode: mode}
			if err := errors.Join(errs...); err != nil {
				serving.Why = err.Error()
				p.cfg.Log.Warn("Services are served by kube-proxy", "mode", mode, "why", err)
			}
			return pl, serving, nil
		}
		errs = append(errs, err)
	}
	return nil, Serving{}, fmt.Errorf("no way to proxy Services: %w; install the package nftables", errors.Join(errs...))
}

// kubeProxy creates upstream's proxier, for both address families in a dual-stack cluster.
func (p *Proxy) kubeProxy(ctx context.Context, mode Mode, recorder events.EventRecorder) (*plane, error) {
	var proxiers []proxy.Provider
	for _, cidr := range p.cfg.ClusterCIDRs {
		one, err := p.newProxierOf(ctx, mode, cidr, recorder)
		if err != nil {
			return nil, err
		}
		proxiers = append(proxiers, one)
	}
	provider := proxiers[0]
	if len(proxiers) > 1 {
		first, second := proxiers[0], proxiers[1]
		if p.cfg.ClusterCIDRs[0].Addr().Is6() {
			first, second = second, first
		}
		provider = metaproxier.NewMetaProxier(first, second)
	}
	if mode != NFTables {
		return kubePlane(provider, func(ctx context.Context) { <-ctx.Done() }), nil
	}
	restored := &tableRestorer{Provider: provider, family: netnft.TableFamilyIPv4}
	if p.cfg.ClusterCIDRs[0].Addr().Is6() {
		restored.family = netnft.TableFamilyIPv6
	}
	return kubePlane(restored, restored.watch), nil
}

func (p *Proxy) newProxierOf(ctx context.Context, mode Mode, cidr netip.Prefix, recorder events.EventRecorder) (proxy.Provider, error) {
	binary := "nft"
	if mode == IPTables {
		binary = "iptables"
	}
	if _, err := exec.LookPath(binary); err != nil {
		return nil, fmt.Errorf("mode %s: find %s: %w", mode, binary, err)
	}
	conf, err := upstreamConfig(&p.cfg, mode)
	if err != nil {
		return nil, err
	}
	family := corev1.IPv4Protocol
	if cidr.Addr().Is6() {
		family = corev1.IPv6Protocol
	}
	local := proxyutil.NewDetectLocalByCIDR(cidr.String())
	var nodeIP stdnet.IP
	for _, ip := range p.cfg.NodeIPs {
		if ip.Is6() == cidr.Addr().Is6() {
			nodeIP = ip.AsSlice()
		}
	}
	// The health check ports of Services query this server. It does not listen itself.
	health := healthcheck.NewProxyHealthServer("", 2*conf.SyncPeriod.Duration, nil)
	var proxier proxy.Provider
	if mode == NFTables {
		if err := ensureTable(family); err != nil {
			return nil, err
		}
		proxier, err = nftables.NewProxier(ctx, conf, family, local, p.cfg.NodeName, nodeIP, recorder, health, false)
	} else {
		tables := utiliptables.NewBestEffort()[family]
		if tables == nil {
			return nil, fmt.Errorf("mode %s: iptables does not work on this host", mode)
		}
		proxier, err = iptables.NewProxier(ctx, conf, family, tables, utilsysctl.New(), local, p.cfg.NodeName, nodeIP, recorder, health, false)
	}
	if err != nil {
		return nil, fmt.Errorf("mode %s: %w", mode, err)
	}
	return proxier, nil
}

// ensureTable creates the proxier's table if it is missing: upstream lists the table before it
// creates it, and logs an error. It also finds out early whether the kernel has nftables.
func ensureTable(family corev1.IPFamily) error {
	conn, err := netnft.New()
	if err != nil {
		return fmt.Errorf("open nftables: %w", err)
	}
	table := &netnft.Table{Name: kubeProxyTable, Family: netnft.TableFamilyIPv4}
	if family == corev1.IPv6Protocol {
		table.Family = netnft.TableFamilyIPv6
	}
	conn.AddTable(table)
	if err := conn.Flush(); err != nil {
		return fmt.Errorf("create nftables table: %w", err)
	}
	return nil
}

// removeOther removes the state that an earlier start left in another mode. Two modes at once would
// translate a packet twice.
func removeOther(ctx context.Context, cfg Config, mode Mode) {
	if mode != EBPF {
		if err := ebpf.Remove(ebpf.Config{Pins: cfg.Pins, Log: cfg.Log}); err != nil {
			cfg.Log.Warn("cannot remove the eBPF data plane of an earlier start; it may conflict with kube-proxy", "err", err)
		}
	}
	if mode == None {
		return // the rules may belong to a kube-proxy that somebody else runs
	}
	// The other modes use the nftables table: eBPF for SCTP, see [withSCTP].
	if mode == IPTables {
		nftables.CleanupLeftovers(ctx)
		return
	}
	if _, err := exec.LookPath("iptables-save"); err == nil && mayHaveIPTablesRules() {
		iptables.CleanupLeftovers(ctx)
	}
}

// mayHaveIPTablesRules is a quick check before the iptables cleanup, which takes a second.
// iptables-nft keeps its chains in nftables, which can be listed quickly. iptables-legacy has
// separate tables.
func mayHaveIPTablesRules() bool {
	for _, list := range []string{"/proc/net/ip_tables_names", "/proc/net/ip6_tables_names"} {
		if names, err := os.ReadFile(list); err == nil && len(names) > 0 {
			return true
		}
	}
	conn, err := netnft.New()
	if err != nil {
		return true
	}
	chains, err := conn.ListChains()
	return err != nil || slices.ContainsFunc(chains, func(c *netnft.Chain) bool {
		return strings.HasPrefix(c.Name, "KUBE-")
	})
}
