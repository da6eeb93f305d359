//go:build ignore
// SPDX-License-Identifier: GPL-2.0-only OR Apache-2.0
/* NetworkPolicies, at the host end of each pod's veth pair. Packets have pod addresses there,
 * not Service addresses: sockets connect to the backend directly (sock.c), and external
 * packets were translated at the uplink (packet.c). */
#include "packet.h"
#include "policy.h"

#define CONN_TCP (86400 * SECOND)
#define CONN_OTHER (120 * SECOND) /* as the kernel's own tracking has it */
#define BY_NODE 2 /* in conn_key.by_pod: the node itself began it */

/* ICMP messages that must always pass: errors and neighbour discovery. */
static __always_inline int is_needed(struct __sk_buff *skb, const struct packet *p)
{
	__u8 type;

	if (bpf_skb_load_bytes(skb, p->l4, &type, 1))
		return 0;
	return is_error(p->ipv6, type) || (p->ipv6 && ((type >= 130 && type <= 137) || type == 143));
}

static __always_inline int allows(__u32 generation, __u32 rules, const struct addr *peer, __u8 proto, __be16 port)
{
	struct peer_key who = { .prefixlen = 160, .generation = generation, .addr = *peer };
	struct allowed_key what = { .generation = generation, .rules = rules };
	struct port_key at = { .prefixlen = 88, .generation = generation, .proto = proto };
	__u32 *number = bpf_map_lookup_elem(&moot_peers, &who), *ports;

	if (number)
		what.peer = *number;
	ports = bpf_map_lookup_elem(&moot_allowed, &what);
	if (!ports)
		return 0;
	if (*ports == EVERYTHING)
		return 1;
	at.ports = *ports;
	at.port[0] = bpf_ntohs(port) >> 8;
	at.port[1] = bpf_ntohs(port) & 0xff;
	return bpf_map_lookup_elem(&moot_ports, &at) != 0;
}

/* Whether the connection is open. If so, its timeout is renewed. */
static __always_inline int is_open(const struct conn_key *key, __u64 now)
{
	__u64 *seen = bpf_map_lookup_elem(&moot_conns, key);

	if (!seen || quiet(now, *seen) > (key->proto == IPPROTO_TCP ? CONN_TCP : CONN_OTHER))
		return 0;
	if (quiet(now, *seen) > SECOND)
		*seen = now;
	return 1;
}

static __always_inline int judge(struct __sk_buff *skb, int to_pod)
{
	__u32 zero = 0, rules, rules_back, id = 0;
	volatile __u32 *current = bpf_map_lookup_elem(&moot_generation, &zero);
	struct pod_key who = { .ifindex = skb->ifindex };
	struct packet p = { .l3 = link_header };
	struct conn_key conn = {};
	struct pod_rules *pod;
	__u64 now;
	int frag, node;

	if (!current)
		return NEXT;
	who.generation = *current; /* read once: the next look may give another */
	if (!who.generation)
		return NEXT;
	pod = bpf_map_lookup_elem(&moot_pods, &who);
	if (!pod)
		return TC_ACT_SHOT; /* it was deleted, and is about to end */
	rules = to_pod ? pod->ingress : pod->egress;
	rules_back = to_pod ? pod->egress : pod->ingress;
	if ((!rules && !rules_back) || skb->protocol == bpf_htons(ETH_P_ARP))
		return NEXT;
	p.ipv6 = skb->protocol == bpf_htons(ETH_P_IPV6);
	if ((!p.ipv6 && skb->protocol != bpf_htons(ETH_P_IP)) || !parse_ip(skb, &p, &frag, &id))
		return TC_ACT_SHOT;
	conn.pod = to_pod ? p.key.dst : p.key.src;
	conn.peer = to_pod ? p.key.src : p.key.dst;
	/* The node itself, such as the kubelet with its probes. */
	node = bpf_map_lookup_elem(&moot_addresses, &conn.peer) != 0;
	if (node && p.key.proto != IPPROTO_SCTP)
		return NEXT;
	if (p.key.proto == (p.ipv6 ? IPPROTO_ICMPV6 : IPPROTO_ICMP)) {
		if (!frag && is_needed(skb, &p))
			return NEXT;
	} else if (p.key.proto == IPPROTO_TCP || p.key.proto == IPPROTO_UDP || p.key.proto == IPPROTO_SCTP) {
		if (!parse_ports(skb, &p, frag, id))
			return TC_ACT_SHOT;
	}
	conn.proto = p.key.proto;
	conn.pod_port = to_pod ? p.key.dport : p.key.sport;
	conn.peer_port = to_pod ? p.key.sport : p.key.dport;
	now = bpf_ktime_get_ns();
	/* kube-proxy balances SCTP, and the node's address may stand for the client of a NodePort
	 * or for its backend. Only what the node itself opens passes without rules. */
	if (node) {
		conn.by_pod = BY_NODE;
		if (to_pod && !skb->ingress_ifindex)
			bpf_map_update_elem(&moot_conns, &conn, &now, BPF_ANY);
		if (to_pod ? !skb->ingress_ifindex : is_open(&conn, now))
			return NEXT;
	}
	/* A reply passes as long as the rules still allow the request. */
	conn.by_pod = to_pod;
	if (!p.syn && is_open(&conn, now) &&
	    (!rules_back || allows(who.generation, rules_back, &conn.peer, conn.proto, p.key.sport)))
		return NEXT;
	conn.by_pod = !to_pod;
	if (rules && !allows(who.generation, rules, &conn.peer, conn.proto, p.key.dport))
		return TC_ACT_SHOT;
	if (!is_open(&conn, now))
		bpf_map_update_elem(&moot_conns, &conn, &now, BPF_ANY);
	return NEXT;
}

SEC("tc")
int pod_in(struct __sk_buff *skb)
{
	return judge(skb, 1);
}

SEC("tc")
int pod_out(struct __sk_buff *skb)
{
	return judge(skb, 0);
}

char __license[] SEC("license") = "Dual MIT/GPL";
