/* SPDX-License-Identifier: GPL-2.0-only OR Apache-2.0 */
/* Definitions shared by policy.c and the daemon. The Go side of each layout is in
 * ebpf/policy_maps.go; a test compares the two.
 *
 * All rules of this node form one generation. A change that affects more than addresses writes
 * everything under the next number, and then writes that number to moot_generation. So each
 * packet sees the old rules or the new ones, never a mixture. */
#ifndef MOOT_POLICY_H
#define MOOT_POLICY_H

#include "maps.h"

struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, __u32); /* 0: there are no rules */
} moot_generation SEC(".maps");

/* A pod of this node, by the host end of its veth pair. */
struct pod_key {
	__u32 generation;
	__u32 ifindex;
};

struct pod_rules {
	__u32 ingress; /* number of the rules; 0: everything is let through */
	__u32 egress;
};

struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__uint(max_entries, 8192);
	__type(key, struct pod_key);
	__type(value, struct pod_rules);
} moot_pods SEC(".maps");

/* Addresses that rules treat alike have one number. Those that are not here have 0. */
struct peer_key {
	__u32 prefixlen; /* bits of generation and addr together: 32 and up */
	__u32 generation;
	struct addr addr;
};

struct {
	__uint(type, BPF_MAP_TYPE_LPM_TRIE);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__uint(max_entries, 1 << 20);
	__type(key, struct peer_key);
	__type(value, __u32);
} moot_peers SEC(".maps");

/* What a rule set allows for a peer set: everything, or a set of ports. Without an entry,
 * nothing passes. */
#define EVERYTHING 0

struct allowed_key {
	__u32 generation;
	__u32 rules;
	__u32 peer;
};

struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__uint(max_entries, 1 << 21);
	__type(key, struct allowed_key);
	__type(value, __u32); /* number of the set of ports, or EVERYTHING */
} moot_allowed SEC(".maps");

/* A range of ports is split into prefixes. */
struct port_key {
	__u32 prefixlen; /* bits of what follows: 72 and up */
	__u32 generation;
	__u32 ports;
	__u8 proto;
	__u8 port[2]; /* in network order */
	__u8 pad;
};

struct {
	__uint(type, BPF_MAP_TYPE_LPM_TRIE);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__uint(max_entries, 1 << 20);
	__type(key, struct port_key);
	__type(value, __u8);
} moot_ports SEC(".maps");

/* Connections and UDP flows of pods that have rules, by who opened them. Replies pass
 * regardless of the rules for their own direction. */
struct conn_key {
	struct addr pod;
	struct addr peer;
	__be16 pod_port;
	__be16 peer_port;
	__u8 proto;
	__u8 by_pod;
	__u8 pad[2];
};

struct {
	__uint(type, BPF_MAP_TYPE_LRU_HASH);
	__uint(max_entries, PER_GIB(16384));
	__type(key, struct conn_key);
	__type(value, __u64); /* CLOCK_MONOTONIC of the last packet, at most a second old */
} moot_conns SEC(".maps");

#endif
