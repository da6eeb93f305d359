package net

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"syscall"

	"github.com/vishvananda/netlink"

	"github.com/mootkube/moot/node/health"
	"github.com/mootkube/moot/node/net/firewall"
	"github.com/mootkube/moot/node/net/host"
)

// Packets with [host.TunnelMark] use a separate routing table, which sends the other nodes'
// addresses to the WireGuard interface.
const (
	nodeTable    = 7444
	rulePriority = 77 // before the rules of VPNs, which may carry the nodes' addresses
)

// encryptNodeTraffic encrypts connections to other nodes' own addresses: those from pods, and with
// [EncryptAll] also those from the host.
func (a *Agent) encryptNodeTraffic(ctx context.Context, own []netip.Prefix, nodes []peer, protects map[string]protection) error {
	var members []Member
	if a.cfg.encrypts() {
		var err error
		if members, err = a.cfg.Members(ctx); err != nil {
			return fmt.Errorf("list members: %w", err)
		}
	}
	routed, err := ourRoutes(nodeTable, nil)
	if err != nil {
		return err
	}
	takesPart := slices.ContainsFunc(members, func(m Member) bool { return m.Name == a.cfg.NodeName && m.NodeTraffic })
	// Members must reach each other without WireGuard, to learn each other's keys.
	except := []int{a.cfg.APIPort, a.cfg.OverlayPort, firewall.KubeletPort}
	var addrs []netip.Addr
	for _, m := range members {
		except = append(except, int(m.Port.Port()))
		i := slices.IndexFunc(nodes, func(p peer) bool { return p.name == m.Name })
		if i < 0 || !takesPart || !m.NodeTraffic {
			continue
		}
		for _, addr := range nodes[i].addrs {
			_, was := routed[netip.PrefixFrom(addr, addr.BitLen())]
			if protects[m.Name] == encrypted || protects[m.Name] == undecided && was {
				addrs = append(addrs, addr)
			}
		}
	}
	slices.Sort(except)
	except = slices.Compact(except)
	errs := []error{routeNodes(addrs)}
	for _, pods := range own {
		t := host.Tunnel{Device: WireGuardLink, Port: a.cfg.EncryptionPort, Pods: pods, Except: except, Host: a.cfg.Encryption == EncryptAll}
		if ip, ok := ofFamily(a.cfg.NodeIPs, pods.Addr().Is6()); ok {
			t.Own, t.Nodes = ip, slices.DeleteFunc(slices.Clone(addrs), func(n netip.Addr) bool { return n.Is6() != ip.Is6() })
		}
		errs = append(errs, t.Mark())
	}
	err = errors.Join(errs...)
	var warnings []string
	if err != nil {
		warnings = append(warnings, "connections to other nodes' own addresses are not encrypted: "+err.Error())
	}
	a.warn(health.NodeTrafficPlain, warnings)
	return err
}

// routeNodes routes marked packets for exactly these addresses to the WireGuard interface.
func routeNodes(addrs []netip.Addr) error {
	plan := routePlan{routes: map[netip.Prefix]hop{}}
	for _, a := range addrs {
		plan.routes[netip.PrefixFrom(a, a.BitLen())] = hop{by: byWireGuard}
	}
	_, v4 := ofFamily(addrs, false)
	_, v6 := ofFamily(addrs, true)
	return errors.Join(syncRoutes(nodeTable, plan, encryptingDevice()), setRule(netlink.FAMILY_V4, v4), setRule(netlink.FAMILY_V6, v6))
}

func setRule(family int, wanted bool) error {
	have, err := hasRule(family)
	if err != nil || have == wanted {
		return err
	}
	rule := netlink.NewRule()
	rule.Family, rule.Priority, rule.Table = family, rulePriority, nodeTable
	rule.Mark, rule.Mask = host.TunnelMark, new(uint32(host.TunnelMark))
	change := netlink.RuleDel
	if wanted {
		change = netlink.RuleAdd
	}
	if err := change(rule); err != nil {
		return fmt.Errorf("change routing rule for table %d: %w", nodeTable, err)
	}
	return nil
}

func hasRule(family int) (bool, error) {
	rules, err := netlink.RuleList(family)
	if errors.Is(err, syscall.EAFNOSUPPORT) || errors.Is(err, syscall.EOPNOTSUPP) {
		return false, nil // a kernel without IPv6, or without routing rules
	}
	if err != nil {
		return false, fmt.Errorf("list routing rules: %w", err)
	}
	return slices.ContainsFunc(rules, func(r netlink.Rule) bool { return r.Table == nodeTable && r.Mark == host.TunnelMark }), nil
}
