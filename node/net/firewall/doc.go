// Package firewall allows pod traffic in the host's own firewall, which usually drops packets that
// no rule accepts. Pods need DNS and the API on their node, and the node must forward all packets
// between pods.
//
// Data flow: [Find] lists the iptables and nftables chains that block pods, and [Obstacle.Open]
// adds rules to such a chain, as Docker and libvirt do. With nftables, no rule in another table can
// override a drop. The new rules go just before the rule that drops the rest and its logging rules,
// so the administrator's own rules for pods still apply. If only a table's owner may change it, as
// with newer versions of firewalld, the table is reported with instructions instead.
//
// A chain drops the rest through its policy, or through a rule that matches no address, interface,
// port or state. Any other rule that drops pod traffic is taken as intended.
//
// The package owns no goroutine and keeps no state. It recognizes its rules by their comments.
package firewall
