// SPDX-License-Identifier: Apache-2.0 OR GPL-2.0-only
// Remembers who opened each flow of an isolated port, which tells replies from requests. No verdict is remembered.
#pragma once

#include "maps.h"
#include "packet.h"

// Both directions of a flow have the same key. The ports come first, because they usually tell the keys apart.
struct flow_key {
    u32 bits;
    u16 own_port;
    u16 peer_port;
    u16 version;
    u16 protocol;
    u32 own[4];
    u32 peer[4];
};

enum : u16 {
    // The other side has sent a packet.
    HAS_REPLY = 1 << 0,
    // The side that opened a TCP connection has sent more than SYN.
    HAS_ACK = 1 << 1,
    HAS_REQUEST_FIN = 1 << 2,
    HAS_REPLY_FIN = 1 << 3,
    ESTABLISHED = HAS_REPLY | HAS_ACK,
    CLOSED = HAS_REQUEST_FIN | HAS_REPLY_FIN,
};

struct flow {
    // See `current_time`.
    u32 last_use;
    u32 lifetime;
    // The `endpoint` of the peer, so that the next holder of its address does not inherit the flow.
    u32 peer;
    // The direction of the requests.
    u16 opened;
    u16 state;
};

// Each isolated port has two tables, which the daemon creates. Established TCP connections have one to themselves, so
// that no flood of other packets displaces them. Entries are allocated as flows appear, and the daemon trims them.
enum : u32 { OTHER_FLOWS, CONNECTIONS, TABLES_PER_PORT };
enum : u32 { MAX_ISOLATED_PORTS = 1 << 12 };

struct flow_table {
    MAP_FIELDS(LPM_TRIE, 1, struct flow_key, struct flow, BPF_F_NO_PREALLOC);
};

// Takes the other flows while their table is full, and evicts the entry that was idle for the longest time. New flows
// therefore never depend on the daemon.
struct spare_table {
    MAP_FIELDS(LRU_HASH, 1, struct flow_key, struct flow, 0);
};

// A new daemon takes the tables over from maps of the same names. Rename both if the layout or the meaning changes.
struct {
    MAP_FIELDS(HASH_OF_MAPS, MAX_ISOLATED_PORTS * TABLES_PER_PORT, u32, u32, BPF_F_NO_PREALLOC);
    struct flow_table *values[];
} flow_tables2 SECTION(".maps");
struct {
    MAP_FIELDS(HASH_OF_MAPS, MAX_ISOLATED_PORTS, u32, u32, BPF_F_NO_PREALLOC);
    struct spare_table *values[];
} spare_tables2 SECTION(".maps");

struct tracker {
    void *connections;
    void *others;
    u32 port_number;
    u32 now;
};

// Lifetimes in seconds, as in Documentation/networking/nf_conntrack-sysctl.rst.
enum : u32 { SHORT_LIFETIME = 30, STREAM_LIFETIME = 120, GENERIC_LIFETIME = 600, CONNECTION_LIFETIME = 5 * 24 * 3600 };

// Returns the monotonic clock in units of 2^30 ns, which are close enough to seconds.
INLINE u32 current_time() {
    return bpf_ktime_get_ns() >> 30;
}

INLINE bool open_tracker(u32 port_number, struct tracker *tracker) {
    u32 first = port_number * TABLES_PER_PORT;
    tracker->others = bpf_map_lookup_elem(&flow_tables2, &(u32){first + OTHER_FLOWS});
    if (!tracker->others) {
        return false;
    }
    tracker->connections = bpf_map_lookup_elem(&flow_tables2, &(u32){first + CONNECTIONS});
    tracker->port_number = port_number;
    tracker->now = current_time();
    return tracker->connections;
}

INLINE const struct address *peer_address(const struct packet *packet, enum direction direction) {
    return direction == EGRESS ? &packet->destination : &packet->source;
}

INLINE void make_key(const struct packet *packet, enum direction direction, struct flow_key *key) {
    key->bits = ALL_BITS(struct flow_key);
    __builtin_memcpy(key->own, peer_address(packet, !direction)->words, sizeof key->own);
    __builtin_memcpy(key->peer, peer_address(packet, direction)->words, sizeof key->peer);
    key->own_port = direction == EGRESS ? packet->source_port : packet->destination_port;
    key->peer_port = direction == EGRESS ? packet->destination_port : packet->source_port;
    key->version = packet->source.version;
    key->protocol = packet->protocol;
}

// The fragments of a packet are a flow of their own, whose ports are their ID.
INLINE void make_fragment_key(const struct packet *packet, enum direction direction, struct flow_key *key) {
    make_key(packet, direction, key);
    key->own_port = packet->fragment_id;
    key->peer_port = packet->fragment_id >> 16;
    // No IP protocol has these numbers.
    key->protocol = 0x100 + direction;
}

// Returns the entry for `key` in `table`, unless it has expired.
INLINE struct flow *find_in(void *table, const struct flow_key *key, u32 now) {
    struct flow *flow = bpf_map_lookup_elem(table, key);
    return flow && flow->last_use + flow->lifetime >= now ? flow : nullptr;
}

// Returns the flow with `key` among those that are not in the table of connections.
INLINE struct flow *find_other(const struct tracker *tracker, const struct flow_key *key) {
    struct flow *flow = find_in(tracker->others, key, tracker->now);
    if (flow) {
        return flow;
    }
    void *spare = bpf_map_lookup_elem(&spare_tables2, &(u32){tracker->port_number});
    return spare ? find_in(spare, key, tracker->now) : nullptr;
}

// Returns the flow with `key`, and sets `is_connection` if it is in the table of connections.
INLINE struct flow *find_flow(const struct tracker *tracker, const struct flow_key *key, bool *is_connection) {
    struct flow *flow = key->protocol == IPPROTO_TCP ? find_in(tracker->connections, key, tracker->now) : nullptr;
    *is_connection = flow;
    return flow ? flow : find_other(tracker, key);
}

// A flow can be older than the record of a peer on another host.
INLINE bool belongs_to(const struct flow *flow, const struct peer *peer) {
    return !flow->peer || flow->peer == peer->endpoint;
}

// Returns the state of a flow after `packet`.
INLINE u16 next_state(u16 state, const struct packet *packet, bool is_reply) {
    if (packet->protocol != IPPROTO_TCP) {
        return is_reply ? HAS_REPLY : state;
    }
    // Sequence numbers are not checked. If the container ignores the reset, its next exchange restores the state.
    if (packet->type & TCP_RST) {
        return 0;
    }

    if (packet->type & TCP_FIN) {
        state |= is_reply ? HAS_REPLY_FIN : HAS_REQUEST_FIN;
    }
    if (is_reply) {
        return state | HAS_REPLY;
    }
    return packet->type & TCP_SYN ? state : state | HAS_ACK;
}

INLINE bool is_established(const struct flow *flow) {
    return (flow->state & ESTABLISHED) == ESTABLISHED && (flow->state & CLOSED) != CLOSED;
}

INLINE u32 lifetime(const struct flow *flow, const struct packet *packet) {
    if (packet->protocol == IPPROTO_TCP) {
        return is_established(flow) ? CONNECTION_LIFETIME : STREAM_LIFETIME;
    }
    if (packet->protocol == IPPROTO_UDP) {
        return flow->state & HAS_REPLY ? STREAM_LIFETIME : SHORT_LIFETIME;
    }
    return is_icmp(packet) ? SHORT_LIFETIME : GENERIC_LIFETIME;
}

// Adds or replaces a flow that is not in the table of connections.
INLINE void save_other(const struct tracker *tracker, const struct flow_key *key, const struct flow *flow) {
    // Before Linux 6.13, a full tree even refuses to replace an entry.
    struct flow *previous = bpf_map_lookup_elem(tracker->others, key);
    if (previous) {
        *previous = *flow;
        return;
    }
    if (bpf_map_update_elem(tracker->others, key, flow, BPF_ANY) == 0) {
        return;
    }

    void *spare = bpf_map_lookup_elem(&spare_tables2, &(u32){tracker->port_number});
    if (spare) {
        bpf_map_update_elem(spare, key, flow, BPF_ANY);
    }
}

// Saves `flow` in the table for its state. `stored` and `is_connection` are the results of `find_flow`.
INLINE void save_flow(const struct tracker *tracker, const struct flow_key *key, const struct flow *flow,
                      struct flow *stored, bool is_connection) {
    if (stored && is_established(flow) == is_connection) {
        // Most packets change nothing, and a write would take the cache line from the other CPUs.
        if ((stored->last_use ^ flow->last_use) | (stored->lifetime ^ flow->lifetime) | (stored->peer ^ flow->peer) |
            (stored->opened ^ flow->opened) | (stored->state ^ flow->state)) {
            *stored = *flow;
        }
    } else if (is_established(flow)) {
        // The previous entry stays, because another CPU may just have missed this one. It also serves while the table
        // of connections is full.
        if (bpf_map_update_elem(tracker->connections, key, flow, BPF_ANY) != 0 && stored) {
            *stored = *flow;
        }
    } else {
        save_other(tracker, key, flow);
        if (is_connection) {
            bpf_map_delete_elem(tracker->connections, key);
        }
    }
}
