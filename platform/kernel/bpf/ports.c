// SPDX-License-Identifier: Apache-2.0 OR GPL-2.0-only
// The filter on the ports of containers. `cargo xtask bpf` compiles it into ports.o. See design/port-filter.md.
//
// A filter that passes a frame returns TC_ACT_UNSPEC, because that of a bandwidth limit may follow.

#include "guard.h"
#include "maps.h"
#include "offloads.h"
#include "packet.h"
#include "policy.h"
#include "sources.h"

// The loader sets this to `plan::port_filter::CHECKED`.
const volatile u32 checked_priority = 0;

INLINE int drop(enum reason reason) {
    u64 *count = bpf_map_lookup_elem(&drops, &reason);
    if (count) {
        __sync_fetch_and_add(count, 1);
    }
    return TC_ACT_SHOT;
}

// Returns the index of the interface to which the overlay's bridge would send a frame, or 0 to leave it to the bridge.
INLINE u32 find_shortcut(struct __sk_buff *skb, const struct port *port, const struct ethernet *ethernet,
                         const struct packet *packet) {
    bool is_tcp_or_udp = packet->protocol == IPPROTO_TCP || packet->protocol == IPPROTO_UDP;
    if (!(port->flags & REDIRECTS) || !is_tcp_or_udp || is_group_mac(&ethernet->destination)) {
        return 0;
    }

    // Only the tunnel gets the frames for unknown addresses.
    const u32 *station = find_station(port, &ethernet->destination);
    u32 target = station ? *station : port->uplink;
    return target == skb->ifindex ? 0 : target;
}

// Passes on a frame that a container may send.
INLINE int forward(struct __sk_buff *skb, const struct port *port, const struct ethernet *ethernet,
                   const struct packet *packet) {
    // A frame from the container's own ifb device skips all tc filters. In a guard, it then goes nowhere.
    if (port->kind == GUARD_PORT) {
        return bpf_redirect(port->uplink, 0);
    }

    u32 target = find_shortcut(skb, port, ethernet, packet);
    if (target) {
        return bpf_redirect(target, 0);
    }
    // A bridge drops such a frame, because it lacks this priority.
    skb->priority = checked_priority;
    return TC_ACT_UNSPEC;
}

INLINE int from_lan(struct __sk_buff *skb, const struct port *port, const struct ethernet *ethernet) {
    const struct mac *destination = &ethernet->destination;
    bool is_for_container = is_group_mac(destination) || is_same_mac(destination, &port->mac);
    const u32 *target = find_station(port, &port->mac);
    if (!target || !is_for_container || is_reserved_mac(destination) || !is_plain_frame(skb, ethernet->type)) {
        return TC_ACT_SHOT;
    }
    if (is_mdns_mac(destination) && is_one_shot_query(skb, ethernet->type)) {
        return TC_ACT_SHOT;
    }
    return bpf_redirect(*target, 0);
}

// The host's own frames do not pass this filter. It works even while the host has no nftables rules. Those check the
// priority too, because br_netfilter runs them first, and then clear it.
INLINE int from_bridge(struct __sk_buff *skb) {
    return skb->priority == checked_priority ? TC_ACT_UNSPEC : drop(UNCHECKED);
}

// Returns whether a container may send a frame, whatever its policies.
INLINE bool is_honest(struct __sk_buff *skb, const struct port *port, const struct ethernet *ethernet,
                      const struct packet *packet) {
    if (!is_same_mac(&ethernet->source, &port->mac) || is_reserved_mac(&ethernet->destination)) {
        return false;
    }
    if (port->kind == GUARD_PORT) {
        return suits_lan(skb, port, ethernet->type, packet);
    }
    return suits_bridge(skb, port, ethernet->type, packet);
}

// A container on several overlays replies through its preferred egress interface, whichever got the request. The flows
// and the policies are therefore those of the port that owns the `source`. Returns that port's number.
INLINE u32 adopt_policies(struct port *port, u32 number, const struct address *source) {
    struct owner_key key = {port->segment, *source};
    const u32 *found = bpf_map_lookup_elem(&owners, &key);
    if (!found || *found == number) {
        return number;
    }

    u32 owner_number = *found;
    const struct port *owner = bpf_map_lookup_elem(&ports, &owner_number);
    if (!owner) {
        return number;
    }
    port->ruleset = owner->ruleset;
    port->ingress_profile = owner->ingress_profile;
    port->egress_profile = owner->egress_profile;
    return owner_number;
}

// The class ID of each tc filter is twice the number of its port, plus one on the hook for transmitted frames.
SECTION("classifier") int port_filter(struct __sk_buff *skb) {
    u32 number = skb->tc_classid >> 1;
    bool is_received = !(skb->tc_classid & 1);
    const struct port *stored = bpf_map_lookup_elem(&ports, &(u32){number});
    if (!stored) {
        return drop(UNCHECKED);
    }

    // One packet must not see two versions of the port.
    struct port port = *stored;
    if (port.kind == HOST_BRIDGE) {
        return from_bridge(skb);
    }
    // The host's rules use the priority to tag packets from unknown senders, which the bridge drops.
    if (port.kind == TUNNEL && (skb->priority || !(port.flags & REDIRECTS))) {
        return TC_ACT_UNSPEC;
    }

    struct ethernet ethernet;
    if (!pull(skb, sizeof ethernet) || !COPY(skb, 0, ethernet)) {
        return drop(MALFORMED);
    }
    if (port.kind == GUARD_UPLINK) {
        return from_lan(skb, &port, &ethernet);
    }
    // The containers on a bridge of the host reach each other only through the host.
    if (port.kind == HOST_PORT && !is_received && find_station(&port, &ethernet.source)) {
        return drop(FORGED);
    }

    bool is_from_container = is_received && port.kind != SANDBOX_LINK && port.kind != TUNNEL;
    if (!is_from_container && port.kind != TUNNEL && !port.ruleset) {
        return TC_ACT_UNSPEC;
    }

    struct packet packet;
    if (!parse(skb, ethernet.type, &packet)) {
        return drop(MALFORMED);
    }
    if (port.kind == TUNNEL) {
        // The host that sent the frame has checked it, and the filter of the target applies the policies.
        u32 target = find_shortcut(skb, &port, &ethernet, &packet);
        return target ? bpf_redirect(target, 0) : TC_ACT_UNSPEC;
    }

    hide_from_verifier(&packet);
    if (is_from_container && !(port.flags & IS_HOST) && !offloads_are_safe(skb, &packet)) {
        return drop(OFFLOAD);
    }
    if (is_from_container && !is_honest(skb, &port, &ethernet, &packet)) {
        return drop(FORGED);
    }

    if (is_from_container && port.kind == HOST_PORT) {
        number = adopt_policies(&port, number, &packet.source);
    }

    // A port receives what its container sends.
    enum direction direction = is_received == (port.kind == SANDBOX_LINK) ? INGRESS : EGRESS;
    if (port.ruleset && !policy_allows(skb, number, &port, ethernet.type, &packet, direction)) {
        return drop(direction == INGRESS ? DENIED_INGRESS : DENIED_EGRESS);
    }
    return is_from_container ? forward(skb, &port, &ethernet, &packet) : TC_ACT_UNSPEC;
}

// The kernel lets a program read its memory only under this license.
SECTION("license") char program_license[] = "GPL";
