// Package net connects a node's pods. It gives the node its pod networks, configures the CNI
// plugin, and maintains the routes to other nodes' pods. The Service proxy is in node/net/proxy.
// README.md says where to start.
//
// Data flow: the agent watches Nodes and the kernel's routing table. On every change it compares
// the whole desired state with the actual state, in three steps.
//
// First it chooses this node's pod networks (spec.podCIDRs, one per cluster CIDR): the subnet with
// its node number, or the next free one. It writes them to its own Node without asking anyone, so a
// machine that boots alone or joins during a partition has a network at once. A Node keeps the
// networks that it has, whoever assigned them. If two nodes have the same network after a partition
// heals, the younger takes another and evicts its pods with old addresses one by one.
//
// Then it configures the kernel: IP forwarding, the gateway address on the loopback interface, and
// one route for each other node's network. The route uses the WireGuard interface
// (node/net/wireguard) if that node was ever reached through it. Otherwise, a node on the same link
// is the next hop itself, and a node behind a router is reached through a VXLAN interface. The
// VXLAN MAC addresses are derived from the nodes' addresses, so all entries follow from the Nodes
// and nothing is learned from packets. That interface exists only while some node needs it. An
// nftables table closes its port to non-members; its packets are not encrypted. Pods created while
// it exists get an MTU that fits; older pods rely on path MTU discovery. Connections to other
// nodes' own addresses are encrypted through a second routing table, for packets that node/net/host
// marks.
//
// Last it writes the CNI configuration, because the kubelet reports the node as ready once that
// file exists. The file is in the directory that all plugins share, where other tools look for it.
// The container runtime reads a copy elsewhere, so the file of an old plugin cannot take its place.
// With [ModeNone] only the first step happens: other software provides the plugin and the routes.
//
// The pod network is routed, not bridged. Each pod has a veth pair and a route to its address. So
// all its traffic passes the host's connection tracking, and Services work between pods of one node
// without br_netfilter. Source addresses are kept between pods; the plugin masquerades traffic that
// leaves the cluster's pod networks. The gateway address is also on the loopback interface, so that
// it answers before the first pod exists and DNS can listen on it. The node itself uses it as its
// source address in the overlay.
//
// The host's firewall gets rules that allow pod traffic (node/net/firewall). Warnings for the
// administrator are in [Agent.Conditions].
//
// [Agent.Run] owns the goroutines: an informer, the watchers of routes, firewall, members and
// WireGuard handshakes, and the reconcile loop.
//
// The agent talks only to the API, the kernel and the userspace WireGuard process. If the kernel
// rejects a change, the agent logs it and retries.
package net
