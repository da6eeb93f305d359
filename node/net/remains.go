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

	"github.com/mootkube/moot/node/net/firewall"
	"github.com/mootkube/moot/node/net/host"
	"github.com/mootkube/moot/node/net/wireguard"
	"github.com/mootkube/moot/node/reset"
)

// What the daemon makes on a host, by name. make accept-hosts finds one that is
// missing here.
var (
	ownDevices = []string{OverlayLink, WireGuardLink, "moot-standin", "moot-standin6"} // the latter of node/address
	ownTables  = []string{host.Table, guardTable}
)

// Remains lists what agents and the plugin left on this host: devices, addresses,
// routes, firewall rules and files. Of cfg it needs the cluster's networks and the
// paths. Pods must be gone, or have another plugin's network, when it is removed.
func Remains(ctx context.Context, cfg Config) ([]reset.Item, error) {
	var items []reset.Item
	add := func(name string, remove func(context.Context) error) {
		items = append(items, reset.Item{Name: name, Remove: remove})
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
	items = append(items, reset.File("pod network configuration", cfg.CNIConfFile)...)
	if notes := cfg.notes(); len(notes) > 0 {
		add(fmt.Sprintf("notes on the networks of %d pods in %s", len(notes), cfg.CNICacheDir), func(context.Context) error {
			var errs []error
			for _, note := range notes {
				errs = append(errs, os.Remove(note))
			}
			return errors.Join(errs...)
		})
	}
	return items, nil
}

// notes are the container runtime's of pods that were connected by our plugin.
func (c *Config) notes() []string {
	notes, _ := filepath.Glob(filepath.Join(c.CNICacheDir, "results", networkName+"-*")) // the pattern is good
	return notes
}

// Files are all that the pod network has in directories that others use too.
func (c *Config) Files() []string { return append(c.notes(), c.CNIConfFile) }

// Directories are those directories.
func (c *Config) Directories() []string {
	dir := filepath.Dir(c.CNIConfFile)
	return []string{filepath.Dir(dir), dir, c.CNICacheDir, filepath.Join(c.CNICacheDir, "results")}
}

// ConfiguredClusters are the networks of all pods of the cluster, as the plugin's
// configuration has them; none if there is none to read.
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

// findDevices lists this host's devices that are ours, and the gateway addresses on
// the loopback interface. The host's ends of pods' pairs have the same addresses.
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
	// Added first: to delete what is not there would fail.
	conn.DelTable(conn.AddTable(&nftables.Table{Name: table.Name, Family: table.Family}))
	if err := conn.Flush(); err != nil {
		return fmt.Errorf("remove nftables table %s: %w", table.Name, err)
	}
	return nil
}
