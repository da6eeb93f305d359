package host

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/containernetworking/plugins/pkg/utils"
	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// PortMapping forwards a port of the node to the pod. The names in JSON are
// those that runtimes use.
type PortMapping struct {
	HostPort      int    `json:"hostPort"`
	ContainerPort int    `json:"containerPort"`
	Protocol      string `json:"protocol"`
	HostIP        string `json:"hostIP,omitempty"`
}

// Validate returns an error if the mapping is invalid.
func (p PortMapping) Validate() error {
	if p.HostPort < 0 || p.HostPort > 65535 || p.ContainerPort < 1 || p.ContainerPort > 65535 {
		return fmt.Errorf("map host port %d to %d: out of range", p.HostPort, p.ContainerPort)
	}
	if _, ok := protocolNumber(p.Protocol); !ok {
		return fmt.Errorf("map host port %d: unknown protocol %q", p.HostPort, p.Protocol)
	}
	if _, err := p.address(); err != nil {
		return fmt.Errorf("map host port %d: bad host address %q", p.HostPort, p.HostIP)
	}
	return nil
}

// address returns the only host address to forward. It is the zero value for all addresses.
func (p PortMapping) address() (netip.Addr, error) {
	if p.HostIP == "" {
		return netip.Addr{}, nil
	}
	a, err := netip.ParseAddr(p.HostIP)
	return a.Unmap().WithZone(""), err
}

// Pod describes a pod for its host port rules.
type Pod struct {
	Container string // the runtime's sandbox ID, stored in the rules' comments
	Interface string // the host end of its veth pair, see [InterfaceName]
	Addresses []PodAddress
	Ports     []PortMapping
}

// PodAddress is one of a pod's addresses. A pod has at most one per family.
type PodAddress struct{ IP, Gateway netip.Addr }

// portRule is a desired rule.
type portRule struct {
	chain *nftables.Chain
	match []expr.Any
}

// The chains of host ports in the pods' table.
func (f family) inbound() *nftables.Chain { // packets from outside
	return f.chain("hostports", nftables.ChainTypeNAT, nftables.ChainHookPrerouting, nftables.ChainPriorityNATDest)
}

func (f family) local() *nftables.Chain { // packets from this node
	return f.chain("hostports_local", nftables.ChainTypeNAT, nftables.ChainHookOutput, nftables.ChainPriorityNATDest)
}

func (f family) hairpin() *nftables.Chain {
	return f.chain("hairpin", nftables.ChainTypeNAT, nftables.ChainHookPostrouting, nftables.ChainPriorityNATSource)
}

func (f family) portChains() []*nftables.Chain {
	return []*nftables.Chain{f.inbound(), f.local(), f.hairpin()}
}

// portRules are the rules that forward the pod's ports.
func portRules(p Pod) []portRule {
	var rules []portRule
	add := func(c *nftables.Chain, parts ...[]expr.Any) {
		rules = append(rules, portRule{c, slices.Concat(parts...)})
	}
	for _, a := range p.Addresses {
		f, mapped := familyOf(a.IP), false
		for _, m := range p.Ports {
			if ip, _ := m.address(); m.HostPort == 0 || ip.IsValid() && !f.is(ip) {
				continue
			}
			mapped = true
			match, target := f.hostPort(m, a.Gateway), f.dnat(a.IP, m.ContainerPort)
			add(f.inbound(), match, target)
			if f.loopbackForwards() {
				add(f.local(), match, target)
			} else {
				add(f.local(), within(f.dst, f.loopback, expr.CmpOpNeq), match, target)
			}
		}
		if !mapped {
			continue
		}
		// Without masquerading, a pod that connects to its own host port would answer itself
		// directly.
		add(f.hairpin(), within(f.src, only(a.IP), expr.CmpOpEq), within(f.dst, only(a.IP), expr.CmpOpEq), []expr.Any{&expr.Masq{}})
		if f.loopbackForwards() { // a pod cannot answer a packet with the source 127.0.0.1
			add(f.hairpin(), within(f.src, f.loopback, expr.CmpOpEq), within(f.dst, only(a.IP), expr.CmpOpEq), []expr.Any{&expr.Masq{}})
		}
	}
	return rules
}

// loopbackForwards reports whether the kernel can route the node's packets for a loopback address
// to a pod. For IPv6 it cannot.
func (f family) loopbackForwards() bool { return f.protocol == unix.AF_INET }

// chainID names a chain in the pods' tables.
type chainID struct {
	family nftables.TableFamily
	name   string
}

// currentPortRules lists the existing host port rules, by chain.
func currentPortRules(conn *nftables.Conn) (map[chainID][]*nftables.Rule, error) {
	have := map[chainID][]*nftables.Rule{}
	for _, f := range families() {
		for _, c := range f.portChains() {
			rules, err := rulesOf(conn, c)
			if err != nil {
				return nil, err
			}
			have[chainID{c.Table.Family, c.Name}] = rules
		}
	}
	return have, nil
}

// missing names the chains in which the container has the wrong number of rules.
func missing(container string, want []portRule, have map[chainID][]*nftables.Rule) []string {
	balance := map[chainID]int{}
	for _, r := range want {
		balance[chainID{r.chain.Table.Family, r.chain.Name}]++
	}
	for id, rules := range have {
		for _, r := range rules {
			if comment(r) == container {
				balance[id]--
			}
		}
	}
	var names []string
	for id, n := range balance {
		if n != 0 {
			names = append(names, id.name)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// OpenPorts forwards the host ports of pods. It keeps existing rules, so it can be called again at
// any time. It returns the containers whose rules it had to write. It skips pods whose interface is
// gone.
func OpenPorts(pods ...Pod) (opened []string, err error) {
	pods = slices.DeleteFunc(slices.Clone(pods), func(p Pod) bool { return len(portRules(p)) == 0 || !InterfaceExists(p.Interface) })
	if len(pods) == 0 {
		return nil, nil
	}
	conn, err := nftables.New()
	if err != nil {
		return nil, fmt.Errorf("open nftables: %w", err)
	}
	have, err := currentPortRules(conn)
	if err != nil {
		return nil, err
	}
	var changed []Pod
	for _, p := range pods {
		want := portRules(p)
		if len(missing(p.Container, want, have)) == 0 {
			continue
		}
		if err := removePortRules(conn, have, func(id string) bool { return id == p.Container }); err != nil {
			return nil, err
		}
		for _, r := range want {
			conn.AddTable(r.chain.Table)
			conn.AddRule(&nftables.Rule{Table: r.chain.Table, Chain: conn.AddChain(r.chain), Exprs: r.match, UserData: noteData(p.Container)})
		}
		changed, opened = append(changed, p), append(opened, p.Container)
	}
	if err := protectLoopback(conn); err != nil {
		return nil, err
	}
	if err := conn.Flush(); err != nil {
		return nil, fmt.Errorf("set host ports: %w", err)
	}
	var errs []error
	for _, p := range pods {
		errs = append(errs, routeLoopback(p.Interface))
	}
	for _, p := range changed {
		forgetFlows(p.Ports)
		// A pod's teardown removes its interface first and then its rules. If both happened before
		// the rules above were written, they must be removed here.
		if !InterfaceExists(p.Interface) {
			errs = append(errs, ClosePorts(func(id string) bool { return id == p.Container }))
		}
	}
	return opened, errors.Join(errs...)
}

// CheckPorts returns an error if a host port of the pod is not forwarded.
func CheckPorts(p Pod) error {
	conn, err := nftables.New()
	if err != nil {
		return fmt.Errorf("open nftables: %w", err)
	}
	have, err := currentPortRules(conn)
	if err != nil {
		return err
	}
	if names := missing(p.Container, portRules(p), have); len(names) > 0 {
		return fmt.Errorf("nftables chains %q lack rules of this container", names)
	}
	return nil
}

// ClosePorts removes the host ports of the containers that match.
func ClosePorts(match func(container string) bool) error {
	conn, err := nftables.New()
	if err != nil {
		return fmt.Errorf("open nftables: %w", err)
	}
	have, err := currentPortRules(conn)
	if err != nil {
		return err
	}
	if err := removePortRules(conn, have, match); err != nil {
		return err
	}
	if err := conn.Flush(); err != nil {
		return fmt.Errorf("remove host ports: %w", err)
	}
	return nil
}

func removePortRules(conn *nftables.Conn, have map[chainID][]*nftables.Rule, match func(container string) bool) error {
	for _, rules := range have {
		for _, r := range rules {
			if !match(comment(r)) {
				continue
			}
			if err := conn.DelRule(r); err != nil {
				return fmt.Errorf("remove host port: %w", err)
			}
		}
	}
	return nil
}

// forgetFlows deletes the conntrack entries of UDP flows to the ports. Otherwise a sender that
// never pauses would keep reaching the port's old destination. That still happens if the kernel
// lacks the module for deleting entries.
func forgetFlows(ports []PortMapping) {
	for _, p := range ports {
		if number, _ := protocolNumber(p.Protocol); number != unix.IPPROTO_UDP {
			continue
		}
		for _, family := range []netlink.InetFamily{unix.AF_INET, unix.AF_INET6} {
			_ = utils.DeleteConntrackEntriesForDstPort(uint16(p.HostPort), unix.IPPROTO_UDP, family)
		}
	}
}
