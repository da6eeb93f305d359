/* SPDX-License-Identifier: GPL-2.0-only OR Apache-2.0 */
/* Definitions shared by the programs and the daemon. The Go side of each layout is in
 * ebpf/maps.go; a test compares their sizes. All addresses are 16 bytes in network order, IPv4
 * as ::ffff:a.b.c.d. Ports are in network order. */
#ifndef MOOT_MAPS_H
#define MOOT_MAPS_H

#include <linux/bpf.h>
#include <linux/types.h>
#include <bpf/bpf_helpers.h>

#define SECOND 1000000000ULL

struct addr {
	__be32 word[4];
};

/* The origin of a connection selects its backends: a socket on this node
 * (internalTrafficPolicy), or a packet from outside (externalTrafficPolicy). */
enum side {
	SIDE_INSIDE = 0,
	SIDE_OUTSIDE = 1,
	SIDE_STANDBY = 2, /* replaces SIDE_INSIDE while the daemon is silent; see SERVICE_DAEMON */
};

/* A frontend. The unspecified address stands for every address of this node. */
struct frontend_key {
	struct addr addr;
	__be16 port;
	__u8 proto; /* IPPROTO_TCP or IPPROTO_UDP */
	__u8 side;
};

enum service_flags {
	SERVICE_DROP = 1 << 0,    /* with no slots: say nothing, do not refuse; not for connected datagram sockets */
	SERVICE_SOURCES = 1 << 1, /* only clients in the map sources are let in */
	SERVICE_NEAR = 1 << 2,    /* all backends lie in the frontend, none in the map slots */
	SERVICE_PLAIN = 1 << 3,   /* for SIDE_OUTSIDE: without a Maglev table */
	SERVICE_DAEMON = 1 << 4,  /* for SIDE_INSIDE: this node's daemon is the backend */
};

struct service {
	__u32 id;         /* stays while the frontend exists: key of affinity, members, sources */
	__u32 set;        /* first half of the slots' keys; a change of backends takes a new one */
	__u32 slots;      /* how many, in the Maglev table if there is one; 0: there is no backend */
	__u32 affinity_s; /* seconds a client stays with its backend; 0: none */
	__u32 flags;
};

/* Each backend has one slot. SIDE_INSIDE picks one at random. SIDE_OUTSIDE hashes the client,
 * usually through a Maglev table that is the same on every node. */
struct slot_key {
	__u32 set;
	__u32 index;
};

enum backend_flags {
	BACKEND_LOCAL = 1 << 0,  /* runs on this node */
	BACKEND_DRAINS = 1 << 1, /* of a member: takes nothing new */
};

struct backend {
	struct addr addr;
	__be16 port;
	__u16 flags;
};

/* Most Services have few backends. These are stored inline, because each lookup in another map
 * costs a cache miss. The number is a power of two, and fits into a 192-byte allocation of the
 * kernel. */
#define NEAR 4

struct frontend {
	struct service service;
	struct backend near[NEAR];
};

/* A part of a Maglev table: each slot holds the index of a backend. The key is the set and the
 * number of the part. A set with one backend has no table. The size fits into a 512-byte
 * allocation together with the kernel's own header. */
#define TABLE_PART 224

struct table {
	__u16 slot[TABLE_PART];
};

/* A frontend's backends by address, with their flags. With affinity, this shows whether a
 * client's backend still serves. For outside frontends, it shows when to end an unanswered
 * connection or a UDP flow because its backend is gone. For UDP it also lists the draining
 * backends. */
struct member_key {
	__u32 id;
	struct addr addr;
	__be16 port;
	__u16 pad;
};

/* A client of a frontend with affinity: its address, or for a socket the cookie
 * of its network namespace in the last two words, the first two being zero. */
struct affinity_key {
	struct addr client;
	__u32 id;
	__u32 pad;
};

struct affinity {
	struct addr addr;
	__be16 port;
	__u16 pad[3];
	__u64 seen_ns; /* CLOCK_MONOTONIC of the last new connection */
};

/* Whether the client's affinity is still valid. Another CPU may have renewed it after this one
 * read the clock. */
static __always_inline int lasts(const struct affinity *a, __u64 now, __u32 affinity_s)
{
	return now < a->seen_ns || now - a->seen_ns <= affinity_s * SECOND;
}

/* Reverse translation for a socket: maps its backend to the address that it asked for. */
struct origin_key {
	__u64 cookie; /* of the socket */
	struct addr addr;
	__be16 port;
	__u8 proto;
	__u8 pad[5];
};

struct origin {
	struct addr addr;
	__be16 port;
	__u16 pad;
};

/* A source range that a frontend allows. */
struct source_key {
	__u32 prefixlen; /* bits of id and addr together: 32 and up */
	__u32 id;
	struct addr addr;
};

/* The size of a map per GiB of memory. The daemon multiplies it, up to 8 GiB
 * (ebpf/sizes.go). For a plain hash it is only a limit, which costs about 16 bytes per
 * entry; inserts beyond it fail. An LRU hash allocates all its memory at once, about
 * 100 bytes per entry and 170 per connection, and evicts the least recently used
 * entry. */
#define PER_GIB(n) (n)

struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__uint(max_entries, PER_GIB(65536));
	__type(key, struct frontend_key);
	__type(value, struct frontend);
} moot_services SEC(".maps");

struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__uint(max_entries, PER_GIB(131072));
	__type(key, struct slot_key);
	__type(value, struct backend);
} moot_slots SEC(".maps");

struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__uint(max_entries, PER_GIB(32768));
	__type(key, struct slot_key);
	__type(value, struct table);
} moot_tables SEC(".maps");

struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__uint(max_entries, PER_GIB(131072));
	__type(key, struct member_key);
	__type(value, __u8);
} moot_members SEC(".maps");

struct {
	__uint(type, BPF_MAP_TYPE_LRU_HASH);
	__uint(max_entries, PER_GIB(8192));
	__type(key, struct affinity_key);
	__type(value, struct affinity);
} moot_affinity SEC(".maps");

struct {
	__uint(type, BPF_MAP_TYPE_LRU_HASH);
	__uint(max_entries, PER_GIB(16384));
	__type(key, struct origin_key);
	__type(value, struct origin);
} moot_origins SEC(".maps");

/* This node's own addresses, on which NodePorts answer. */
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__uint(max_entries, 1024);
	__type(key, struct addr);
	__type(value, __u8);
} moot_addresses SEC(".maps");

struct {
	__uint(type, BPF_MAP_TYPE_LPM_TRIE);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__uint(max_entries, 65536);
	__type(key, struct source_key);
	__type(value, __u8);
} moot_sources SEC(".maps");

#endif
