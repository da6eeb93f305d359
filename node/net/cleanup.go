package net

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/google/nftables"
	"github.com/vishvananda/netlink"

	"github.com/mootkube/moot/node/leftover"
	"github.com/mootkube/moot/node/net/firewall"
	"github.com/mootkube/moot/node/net/host"
	"github.com/mootkube/moot/node/net/wireguard"
)

// The interfaces and tables that the daemon creates on a host. "make accept-hosts" detects a
// missing entry.
var (
	ownDevices = []string{OverlayLink, WireGuardLink, "moot-standin", "moot-standin6"} // node/address creates the last two
	ownTables  = []string{host.Table, overlayFilterTable}
)

// Leftovers lists the leftovers of the agent and the plugin on this host: interfaces, addresses,
// routes, firewall rules and files. It uses only the cluster CIDRs and the paths of cfg. Before
// they are removed, pods must be gone or use another CNI plugin.
func Leftovers(ctx context.Context, cfg Config) ([]leftover.Item, error) {
	var items []leftover.Item
	add := func(name string, remove func(context.Context) error) {
		items = append(items, leftover.Item{Name: name, Remove: remove})
	}
	devices, gateways, err := findDevices(cfg.ClusterCIDRs)
	if err != nil {
		return nil, err
	}
	routes, err := ourRoutes(mainTable, nil)
	if err != nil {
		return nil, err
	}
	if len(routes) > 0 {
		add(fmt.Sprintf("routes to pods of other nodes: %d", len(routes)), func(context.Context) error { return syncRoutes(mainTable, routePlan{}, nil) })
	}
	rules, err := hasRule(netlink.FAMILY_ALL)
	if err != nil {
		return nil, err
	}
	if rules {
		add(fmt.Sprintf("routing table %d and its rules", nodeTable), func(context.Context) error { return routeNodes(nil) })
	}
	for _, name := range devices {
		add("network device "+name, func(context.Context) error { return removeLink(name) })
	}
	if len(gateways) > 0 {
		add("addresses of the loopback interface: "+strings.Join(gateways, ", "), func(context.Context) error { return setGateway(cfg.ClusterCIDRs, nil) })
	}
	changed, err := firewall.Changed(ctx)
	if err != nil {
		return nil, err
	}
	if changed {
		add("rules in the host's firewall that let pods pass", firewall.Clear)
	}
	tables, err := findTables()
	if err != nil {
		return nil, err
	}
	for _, table := range tables {
		add("nftables table "+table.Name+" ("+familyNames[table.Family]+")", func(context.Context) error { return removeTable(table) })
	}
	items = append(items, leftover.File("pod network configuration", cfg.CNIConfFile)...)
	if cacheFiles := cfg.cacheFiles(); len(cacheFiles) > 0 {
		add(fmt.Sprintf("CNI cache files of %d pods in %s", len(cacheFiles), cfg.CNICacheDir), func(context.Context) error {
			var errs []error
			for _, note := range cacheFiles {
				errs = append(errs, os.Remove(note))
			}
			return errors.Join(errs...)
		})
	}
	return items, nil
}

// cacheFiles lists the container runtime's CNI cache files for pods on Moot's network.
func (c *Config) cacheFiles() []string {
	cacheFiles, _ := filepath.Glob(filepath.Join(c.CNICacheDir, "results", networkName+"-*")) // the pattern is good
	return cacheFiles
}

// Files lists the pod network's files in directories shared with other programs.
func (c *Config) Files() []string { return append(c.cacheFiles(), c.CNIConfFile) }

// Directories lists the shared directories that contain [Config.Files].
func (c *Config) Directories() []string {
	dir := filepath.Dir(c.CNIConfFile)
	return []string{filepath.Dir(dir), dir, c.CNICacheDir, filepath.Join(c.CNICacheDir, "results")}
}

// ConfiguredClusters reads the cluster CIDRs from the CNI configuration. It returns nil if the file
// cannot be read.
func ConfiguredClusters(confFile string) []netip.Prefix {
	var conf conflist
	if data, err := os.ReadFile(confFile); err != nil || json.Unmarshal(data, &conf) != nil {
		return nil
	}
	var found []netip.Prefix
	for _, p := range conf.Plugins {
		for _, text := range p.ClusterCIDRs {
			if cidr, err := netip.ParsePrefix(text); err == nil {
				found = append(found, cidr)
			}
		}
	}
	return found
}

// OthersRoute reports whether another program on this host connects machines or
// containers by a bridge, and so needs the host to forward.
func OthersRoute() bool {
	links, err := netlink.LinkList()
	return err != nil || slices.ContainsFunc(links, func(l netlink.Link) bool {
		return l.Type() == "bridge" && !slices.Contains(ownDevices, l.Attrs().Name)
	})
}

// findDevices lists Moot's interfaces on this host, and the gateway addresses on the loopback
// interface. It recognizes the veths of pods by the same addresses.
func findDevices(clusters []netip.Prefix) (devices, gateways []string, err error) {
	all, err := netlink.LinkList()
	if err != nil {
		return nil, nil, fmt.Errorf("list network devices: %w", err)
	}
	for _, link := range all {
		name := link.Attrs().Name
		addrs, err := netlink.AddrList(link, netlink.FAMILY_ALL)
		if _, gone := errors.AsType[netlink.LinkNotFoundError](err); err != nil && !gone {
			return nil, nil, fmt.Errorf("list addresses of %s: %w", name, err)
		}
		var pods []string
		for _, a := range addrs {
			ip, _ := netip.AddrFromSlice(a.IP)
			if slices.ContainsFunc(clusters, func(p netip.Prefix) bool { return p.Contains(ip.Unmap()) }) {
				pods = append(pods, ip.Unmap().String())
			}
		}
		switch {
		case name == "lo":
			gateways = pods
		case slices.Contains(ownDevices, name), link.Type() == "veth" && len(pods) > 0:
			devices = append(devices, name)
		}
	}
	return devices, gateways, nil
}

func removeLink(name string) error {
	if name == WireGuardLink {
		device := wireguard.Device{Name: name}
		return device.Remove()
	}
	link, err := netlink.LinkByName(name)
	if _, missing := errors.AsType[netlink.LinkNotFoundError](err); missing {
		return nil
	}
	if err == nil {
		err = netlink.LinkDel(link)
	}
	if err != nil {
		return fmt.Errorf("remove network device %s: %w", name, err)
	}
	return nil
}

var familyNames = map[nftables.TableFamily]string{
	nftables.TableFamilyIPv4: "ip", nftables.TableFamilyIPv6: "ip6", nftables.TableFamilyINet: "inet",
	nftables.TableFamilyNetdev: "netdev", nftables.TableFamilyBridge: "bridge", nftables.TableFamilyARP: "arp",
}

func findTables() ([]*nftables.Table, error) {
	conn, err := nftables.New()
	if err != nil {
		return nil, fmt.Errorf("open nftables: %w", err)
	}
	tables, err := conn.ListTables()
	if err != nil {
		return nil, fmt.Errorf("list nftables tables: %w", err)
	}
	return slices.DeleteFunc(tables, func(t *nftables.Table) bool { return !slices.Contains(ownTables, t.Name) }), nil
}

func removeTable(table *nftables.Table) error {
	conn, err := nftables.New()
	if err != nil {
		return fmt.Errorf("open nftables: %w", err)
	}
	// Add the table first, because deleting a missing table fails.
	conn.DelTable(conn.AddTable(&nftables.Table{Name: table.Name, Family: table.Family}))
	if err := conn.Flush(); err != nil {
		return fmt.Errorf("remove nftables table %s: %w", table.Name, err)
	}
	return nil
}
