// SPDX-License-Identifier: Apache-2.0 OR GPL-2.0-only
// The maps that the daemon fills. `plan::port_filter` encodes their keys and values.
#pragma once

#include "address.h"

// What is on the other side of an interface.
enum kind : u8 {
    // A container, or the host, on an overlay.
    OVERLAY_PORT = 1,
    // A container on the egress bridge or on docker_gwbridge.
    HOST_PORT,
    // A container behind a guard.
    GUARD_PORT,
    // The LAN, from a container's own macvlan or ipvlan interface.
    SANDBOX_LINK,
    // The LAN, from a guard.
    GUARD_UPLINK,
    // The other hosts of an overlay.
    TUNNEL,
    // The ports of the egress bridge.
    HOST_BRIDGE,
};

enum : u8 {
    // TCP and UDP may skip the overlay's bridge.
    REDIRECTS = 1 << 0,
    // The container may send from any IP address.
    IS_ROUTER = 1 << 1,
    // It may use the IPv6 addresses that derive from its MAC address.
    HAS_SLAAC = 1 << 2,
    // It may send VRRP through a guard.
    HAS_VRRP = 1 << 3,
    // The port leads to the host, whose offloads need no check.
    IS_HOST = 1 << 4,
};

// From the container's point of view.
enum direction : u32 { INGRESS, EGRESS };

struct port {
    enum kind kind;
    u8 flags;
    struct mac mac;
    // Identifies the bridge or the guard in `sources` and `stations`.
    u32 segment;
    // The index of the segment's tunnel or uplink.
    u32 uplink;
    // Identifies the policies in `peers`, `ranges` and `rules`. It is 0 unless the container is isolated.
    u32 ruleset;
    // A profile is 0 if the container is not isolated in that direction.
    u32 ingress_profile;
    u32 egress_profile;
};

struct station {
    u32 segment;
    struct mac mac;
    u16 zero;
};

// A floating IP has the MAC address 0.
struct source {
    struct station station;
    struct address address;
};

struct owner_key {
    u32 segment;
    struct address address;
};

struct peer {
    // 0 if no selector matches the peer.
    u32 class;
    // Tells the holders of an address apart. It is 0 if the address belongs to no endpoint.
    u32 endpoint;
    u32 is_dns_server;
};

// The keys of the prefix trees start with the number of the following bits that count. A hash table allocates all of
// its buckets in advance, whereas an empty tree costs nothing, so policies use trees even for exact keys.
struct peer_key {
    u32 bits;
    u32 ruleset;
    struct address address;
};

struct range {
    u32 bits;
    u32 ruleset;
    u32 profile;
    struct address address;
};

struct rule {
    u32 bits;
    u32 ruleset;
    u32 profile;
    u32 class;
    u8 zero;
    u8 protocol;
    u16 port;
};

#define ALL_BITS(type) (8 * (sizeof(type) - sizeof(u32)))

// Why a frame is dropped. `plan::port_filter::Reason` has the same order.
enum reason : u32 { MALFORMED, OFFLOAD, FORGED, UNCHECKED, DENIED_INGRESS, DENIED_EGRESS, REASON_COUNT };

// The interfaces, by the number in their tc filters.
struct { MAP_FIELDS(HASH, 1 << 15, u32, struct port, BPF_F_NO_PREALLOC); } ports SECTION(".maps");
// The index of the port that has a MAC address, or 0 for the bridge itself.
struct { MAP_FIELDS(HASH, 1 << 15, struct station, u32, BPF_F_NO_PREALLOC); } stations SECTION(".maps");
// The addresses from which containers may send.
struct { MAP_FIELDS(HASH, 1 << 16, struct source, u8, BPF_F_NO_PREALLOC); } sources SECTION(".maps");
// The number of the port to which the host routes an address.
struct { MAP_FIELDS(HASH, 1 << 14, struct owner_key, u32, BPF_F_NO_PREALLOC); } owners SECTION(".maps");
struct { MAP_FIELDS(LPM_TRIE, 1 << 18, struct peer_key, struct peer, BPF_F_NO_PREALLOC); } peers SECTION(".maps");
// The class of the addresses in a profile's `ipBlock` rules.
struct { MAP_FIELDS(LPM_TRIE, 1 << 22, struct range, u32, BPF_F_NO_PREALLOC); } ranges SECTION(".maps");
// The protocols and ports that a profile allows with a class.
struct { MAP_FIELDS(LPM_TRIE, 1 << 22, struct rule, u8, BPF_F_NO_PREALLOC); } rules SECTION(".maps");
// The number of dropped frames, by reason.
struct { MAP_FIELDS(ARRAY, REASON_COUNT, u32, u64, 0); } drops SECTION(".maps");

// Returns the index of the port that has `mac` in the segment of `port`, or null.
INLINE const u32 *find_station(const struct port *port, const struct mac *mac) {
    struct station key = {.segment = port->segment, .mac = *mac};
    return bpf_map_lookup_elem(&stations, &key);
}

INLINE bool is_source(const struct port *port, const struct mac *mac, const struct address *address) {
    struct source key = {{.segment = port->segment, .mac = *mac}, *address};
    return bpf_map_lookup_elem(&sources, &key);
}
