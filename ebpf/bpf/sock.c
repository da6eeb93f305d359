// SPDX-License-Identifier: GPL-2.0-only OR Apache-2.0
/* Services for sockets of this node. The address is chosen once, when the socket
 * connects or sends, so that no packet has to be translated. */
#include "maps.h"
#include <bpf/bpf_endian.h>

#define AF_INET 2
#define SOCK_STREAM 1
#define SOCK_DGRAM 2
#define TCP 6
#define UDP 17
#define REFUSED 111
#define CLOSED_PORT 1 /* tcpmux, which has no datagrams; only root could open it */
#define TIMED_OUT 110
#define MOST_ASKED 512 /* how many entries go with a socket; what it had before them waits to be the least used */
#define TRIES 8 /* backends can be replaced between two look-ups */

/* The node's own network namespace: there loopback answers for NodePorts. */
const volatile __u64 node_netns = 0;
/* Addresses of the node, IPv4 and IPv6, that its pods reach; zero: it has none. */
const volatile struct addr node_addresses[2] = {};

/* The moot_origins entries of each socket, so that they are deleted with it. Its peer at close
 * time names at most one, and none if it sent without connecting or its connect failed. This
 * is a linked list: the cookie alone maps to the key of the latest entry, and each key maps to
 * the one before. */
struct {
	__uint(type, BPF_MAP_TYPE_LRU_HASH);
	__uint(max_entries, PER_GIB(16384));
	__type(key, struct origin_key);
	__type(value, struct origin_key);
} moot_asked SEC(".maps");

/* The time until which the daemon counts as running, in CLOCK_MONOTONIC. The map is not pinned,
 * so each daemon starts as silent. */
struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, __u64);
} moot_heartbeat SEC(".maps");

static __always_inline int is_v4(const struct addr *a)
{
	return !a->word[0] && !a->word[1] && a->word[2] == bpf_htonl(0xffff);
}

static __always_inline int is_zero(const struct addr *a)
{
	return !a->word[0] && !a->word[1] && !a->word[3] && (!a->word[2] || is_v4(a));
}

/* find returns the frontend of the address. Other addresses cost two lookups, or one if they
 * cannot be a NodePort. */
static __always_inline struct frontend *find(struct bpf_sock_addr *ctx, struct frontend_key *key)
{
	int zero = is_zero(&key->addr), v4 = is_v4(&key->addr);
	struct frontend *front;

	if (!zero) {
		front = bpf_map_lookup_elem(&moot_services, key);
		if (front)
			return front;
	}
	if (zero || (v4 && (key->addr.word[3] & bpf_htonl(0xff000000)) == bpf_htonl(0x7f000000))) {
		if (!v4 || bpf_get_netns_cookie(ctx) != node_netns)
			return 0;
	} else if (!bpf_map_lookup_elem(&moot_addresses, &key->addr)) {
		return 0;
	}
	key->addr.word[3] = 0;
	if (!v4) {
		key->addr.word[0] = 0;
		key->addr.word[1] = 0;
		key->addr.word[2] = 0;
	}
	return bpf_map_lookup_elem(&moot_services, key);
}

/* or_standby replaces a frontend that a silent daemon serves with its standby, if it has one. */
static __always_inline struct frontend *or_standby(struct frontend *front, struct frontend_key *key)
{
	struct frontend *standby;
	__u32 first = 0;
	__u64 *until;

	if (!front || !(front->service.flags & SERVICE_DAEMON))
		return front;
	until = bpf_map_lookup_elem(&moot_heartbeat, &first);
	if (!until || bpf_ktime_get_ns() < *until)
		return front;
	key->side = SIDE_STANDBY;
	standby = bpf_map_lookup_elem(&moot_services, key);
	if (standby)
		return standby;
	key->side = SIDE_INSIDE;
	return front;
}

/* The kernel may reuse an entry's memory as soon as the entry is replaced, even for a later
 * version of the same frontend. So data is valid only if the set number was known first, and
 * two lookups still find it, one before and one after the read. A set number is used once, and
 * its slots are deleted only after it is replaced. A single lookup may see a half-written
 * entry. */
static __always_inline struct frontend *again(const struct frontend_key *key, __u32 set)
{
	struct frontend *now = bpf_map_lookup_elem(&moot_services, key);

	return now && now->service.set == set ? now : 0;
}

static __always_inline int still_serves(const struct service *svc, const struct affinity *last)
{
	struct member_key mk = { .id = svc->id, .addr = last->addr, .port = last->port };

	return bpf_map_lookup_elem(&moot_members, &mk) != 0;
}

/* The number that selects a slot: random for a connection. Datagrams from one unconnected
 * socket to one frontend are one flow, and keep their slot. */
static __always_inline __u32 choice(struct bpf_sock_addr *ctx)
{
	__u64 h;

	if (ctx->type == SOCK_STREAM)
		return bpf_get_prandom_u32();
	h = bpf_get_socket_cookie(ctx) * 0x9e3779b97f4a7c15ULL;
	return h >> 32;
}

/* take puts the backend of a new connection into to. */
static __always_inline int take(struct bpf_sock_addr *ctx, const struct service *svc, const struct frontend *front,
				struct backend *to)
{
	struct slot_key slot = { .set = svc->set };
	struct affinity_key ak = { .id = svc->id };
	const struct backend *b;

	if (svc->affinity_s) {
		__u64 now = bpf_ktime_get_ns(), cookie = bpf_get_netns_cookie(ctx);
		struct affinity *last;

		ak.client.word[2] = cookie >> 32;
		ak.client.word[3] = (__u32)cookie;
		last = bpf_map_lookup_elem(&moot_affinity, &ak);
		if (last && lasts(last, now, svc->affinity_s) && still_serves(svc, last)) {
			to->addr = last->addr;
			to->port = last->port;
			last->seen_ns = now;
			return 1;
		}
	}
	slot.index = choice(ctx) % svc->slots;
	if (svc->flags & SERVICE_NEAR)
		b = &front->near[slot.index % NEAR];
	else
		b = bpf_map_lookup_elem(&moot_slots, &slot);
	if (!b)
		return 0;
	to->addr = b->addr;
	to->port = b->port;
	if (svc->affinity_s) {
		struct affinity now_is = { .addr = b->addr, .port = b->port, .seen_ns = bpf_ktime_get_ns() };

		bpf_map_update_elem(&moot_affinity, &ak, &now_is, BPF_ANY);
	}
	return 1;
}

/* remember records the reverse translation, once per socket and backend. */
static __always_inline void remember(struct bpf_sock_addr *ctx, const struct backend *b,
				     const struct addr *addr, __be16 port, __u8 proto)
{
	struct origin_key key = {
		.cookie = bpf_get_socket_cookie(ctx), .addr = b->addr, .port = b->port, .proto = proto,
	}, first = { .cookie = key.cookie }, *last;
	struct origin value = { .addr = *addr, .port = port }, *held;

	held = bpf_map_lookup_elem(&moot_origins, &key);
	if (held && held->port == port && held->addr.word[3] == addr->word[3] &&
	    held->addr.word[2] == addr->word[2] && held->addr.word[1] == addr->word[1] &&
	    held->addr.word[0] == addr->word[0])
		return;
	if (!held) { /* else it is in the list */
		last = bpf_map_lookup_elem(&moot_asked, &first);
		if (last) {
			struct origin_key before = *last;

			bpf_map_update_elem(&moot_asked, &key, &before, BPF_ANY);
		}
		bpf_map_update_elem(&moot_asked, &first, &key, BPF_ANY);
	}
	bpf_map_update_elem(&moot_origins, &key, &value, BPF_ANY);
}

/* closed returns a port of this node that nothing listens on. Port 0 does not work, because
 * the kernel would treat the socket as unconnected. Loopback does not work, because the socket
 * would keep it as its own address. */
static __always_inline int closed(const struct addr *asked, struct backend *to)
{
	const volatile struct addr *own = &node_addresses[is_v4(asked) ? 0 : 1];

	for (int i = 0; i < 4; i++)
		to->addr.word[i] = own->word[i];
	to->port = bpf_htons(CLOSED_PORT);
	return to->addr.word[3] != 0;
}

/* serve returns 0 if the address is no Service, 1 with to filled in, or a negative errno.
 * Without backends, a UDP connect still succeeds, as without a Service: the datagrams are
 * refused at a closed port of this node, and the client learns that when it reads. The daemon
 * reconnects such sockets once there is a backend. */
static __always_inline int serve(struct bpf_sock_addr *ctx, const struct addr *addr, struct backend *to, int connects)
{
	struct frontend_key key = { .addr = *addr, .port = (__be16)ctx->user_port, .side = SIDE_INSIDE };
	struct frontend *front;

	if (ctx->type == SOCK_STREAM)
		key.proto = TCP;
	else if (ctx->type == SOCK_DGRAM && ctx->protocol == UDP)
		key.proto = UDP;
	else
		return 0;
	front = or_standby(find(ctx, &key), &key);
	for (int i = 0; front && i < TRIES; i++) {
		__u32 set = front->service.set;

		front = again(&key, set);
		if (front) {
			struct service read = front->service;
			int took = read.slots && take(ctx, &read, front, to);

			if (again(&key, set)) {
				if (took) {
					remember(ctx, to, addr, (__be16)ctx->user_port, key.proto);
					return 1;
				}
				if (!read.slots && connects && key.proto == UDP && closed(addr, to)) {
					remember(ctx, to, addr, (__be16)ctx->user_port, key.proto);
					return 1;
				}
				if (!read.slots)
					return read.flags & SERVICE_DROP ? -TIMED_OUT : -REFUSED;
			}
		}
		front = bpf_map_lookup_elem(&moot_services, &key);
	}
	return front ? -REFUSED : 0;
}

static __always_inline int start4(struct bpf_sock_addr *ctx, int connects)
{
	struct addr addr = { { 0, 0, bpf_htonl(0xffff), ctx->user_ip4 } };
	struct backend to = {};
	int is = serve(ctx, &addr, &to, connects);

	if (is < 0) {
		bpf_set_retval(is);
		return 0;
	}
	if (is) {
		ctx->user_ip4 = to.addr.word[3];
		ctx->user_port = to.port;
	}
	return 1;
}

static __always_inline int start6(struct bpf_sock_addr *ctx, int connects)
{
	struct addr addr = { { ctx->user_ip6[0], ctx->user_ip6[1], ctx->user_ip6[2], ctx->user_ip6[3] } };
	struct backend to = {};
	int is = serve(ctx, &addr, &to, connects);

	if (is < 0) {
		bpf_set_retval(is);
		return 0;
	}
	if (is) {
		ctx->user_ip6[0] = to.addr.word[0];
		ctx->user_ip6[1] = to.addr.word[1];
		ctx->user_ip6[2] = to.addr.word[2];
		ctx->user_ip6[3] = to.addr.word[3];
		ctx->user_port = to.port;
	}
	return 1;
}

static __always_inline struct origin *back(struct bpf_sock_addr *ctx, const struct addr *addr)
{
	struct origin_key key = {
		.cookie = bpf_get_socket_cookie(ctx), .addr = *addr, .port = (__be16)ctx->user_port,
		.proto = ctx->type == SOCK_STREAM ? TCP : UDP,
	};

	return bpf_map_lookup_elem(&moot_origins, &key);
}

static __always_inline int back4(struct bpf_sock_addr *ctx)
{
	struct addr addr = { { 0, 0, bpf_htonl(0xffff), ctx->user_ip4 } };
	struct origin *o = back(ctx, &addr);

	if (o) {
		ctx->user_ip4 = o->addr.word[3];
		ctx->user_port = o->port;
	}
	return 1;
}

static __always_inline int back6(struct bpf_sock_addr *ctx)
{
	struct addr addr = { { ctx->user_ip6[0], ctx->user_ip6[1], ctx->user_ip6[2], ctx->user_ip6[3] } };
	struct origin *o = back(ctx, &addr);

	if (o) {
		ctx->user_ip6[0] = o->addr.word[0];
		ctx->user_ip6[1] = o->addr.word[1];
		ctx->user_ip6[2] = o->addr.word[2];
		ctx->user_ip6[3] = o->addr.word[3];
		ctx->user_port = o->port;
	}
	return 1;
}

/* Deletes a closed socket's entries. The maps then hold only open sockets, and their memory
 * stays in the CPU caches. */
static __always_inline int forget(struct bpf_sock *ctx)
{
	struct origin_key key = { .cookie = bpf_get_socket_cookie(ctx) }, *next;

	for (int i = 0; i < MOST_ASKED; i++) {
		next = bpf_map_lookup_elem(&moot_asked, &key);
		if (!next)
			break;
		struct origin_key of = *next;

		bpf_map_delete_elem(&moot_asked, &key);
		bpf_map_delete_elem(&moot_origins, &of);
		key = of;
	}
	return 1;
}

SEC("cgroup/sock_release") int moot_release(struct bpf_sock *ctx) { return forget(ctx); }
SEC("cgroup/connect4") int moot_connect4(struct bpf_sock_addr *ctx) { return start4(ctx, 1); }
SEC("cgroup/connect6") int moot_connect6(struct bpf_sock_addr *ctx) { return start6(ctx, 1); }
SEC("cgroup/sendmsg4") int moot_sendmsg4(struct bpf_sock_addr *ctx) { return start4(ctx, 0); }
SEC("cgroup/sendmsg6") int moot_sendmsg6(struct bpf_sock_addr *ctx) { return start6(ctx, 0); }
SEC("cgroup/recvmsg4") int moot_recvmsg4(struct bpf_sock_addr *ctx) { return back4(ctx); }
SEC("cgroup/recvmsg6") int moot_recvmsg6(struct bpf_sock_addr *ctx) { return back6(ctx); }
SEC("cgroup/getpeername4") int moot_getpeername4(struct bpf_sock_addr *ctx) { return back4(ctx); }
SEC("cgroup/getpeername6") int moot_getpeername6(struct bpf_sock_addr *ctx) { return back6(ctx); }

char __license[] SEC("license") = "Dual BSD/GPL";
