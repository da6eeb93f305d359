package node

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync/atomic"

	"golang.org/x/sync/errgroup"

	"github.com/mootkube/moot/node/address"
	"github.com/mootkube/moot/node/atomicfile"
)

// savedNodeIPs returns the addresses of the last start, or nil before the first.
func (c *Config) savedNodeIPs() []netip.Addr {
	data, err := os.ReadFile(c.nodeIPFile())
	if err != nil {
		return nil
	}
	var saved []netip.Addr
	for text := range strings.SplitSeq(strings.TrimSpace(string(data)), ",") {
		if ip, err := netip.ParseAddr(text); err == nil {
			saved = append(saved, ip)
		}
	}
	return saved
}

// saveNodeIPs saves the addresses for the next start, when the network may still be down, for
// example after a power failure.
func (c *Config) saveNodeIPs(ips []netip.Addr) error {
	text := savedText(ips)
	if have, err := os.ReadFile(c.nodeIPFile()); err == nil && string(have) == text {
		return nil
	}
	if err := atomicfile.Write(c.nodeIPFile(), []byte(text), 0o600); err != nil {
		return fmt.Errorf("save node addresses: %w", err)
	}
	return nil
}

// savedText formats addresses for the file that savedNodeIPs reads.
func savedText(ips []netip.Addr) string {
	parts := make([]string, 0, len(ips))
	for _, ip := range ips {
		parts = append(parts, ip.String())
	}
	return strings.Join(parts, ",") + "\n"
}

// hasAddress reports whether an interface of this machine has the address.
func hasAddress(ip netip.Addr) bool {
	host, err := address.ReadHost()
	return err == nil && host.Has(ip)
}

// findNodeIP picks the address that the node is reached at; see [address.Host.Choose].
func (c *Config) findNodeIP(v6 bool) (netip.Addr, error) {
	host, err := address.ReadHost()
	if err != nil {
		return netip.Addr{}, fmt.Errorf("%w; set --node-ip", err)
	}
	ip, err := host.Choose(v6, c.savedNodeIPs(), c.mayBeNodeIP)
	if err != nil {
		return netip.Addr{}, err
	}
	c.foundIPs = append(c.foundIPs, ip)
	return ip, nil
}

func (c *Config) mayBeNodeIP(ip netip.Addr) bool { return ip.IsGlobalUnicast() && !c.ownsAddress(ip) }

// ownsAddress reports whether ip is in the pod or Service network.
func (c *Config) ownsAddress(ip netip.Addr) bool {
	return c.ClusterCIDR.Contains(ip) || c.ServiceCIDR.Contains(ip)
}

// addressComponent watches the node's addresses. If one changes, it saves the new address and
// restarts the daemon.
func (n *Node) addressComponent() component {
	return component{name: "address", stopWithin: quickStop, run: func(ctx context.Context, ready func()) error {
		group, watching := errgroup.WithContext(ctx)
		ips := n.cfg.nodeIPs()
		var missing atomic.Int32
		missing.Store(int32(len(ips))) //nolint:gosec // two at most
		for _, ip := range ips {
			watcher := address.Watcher{IP: ip, Log: n.log}
			if slices.Contains(n.cfg.foundIPs, ip) {
				watcher.Eligible = n.cfg.mayBeNodeIP
			}
			group.Go(func() error {
				return watcher.Run(watching, func() {
					if missing.Add(-1) == 0 {
						ready()
					}
				})
			})
		}
		err := group.Wait()
		changed, ok := errors.AsType[*address.ChangedError](err)
		if !ok {
			return err
		}
		ips[slices.Index(ips, changed.From)] = changed.To
		if err := n.cfg.saveNodeIPs(ips); err != nil {
			return err
		}
		return fmt.Errorf("%w: %w", ErrStartAgain, err)
	}}
}
