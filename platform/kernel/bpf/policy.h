// SPDX-License-Identifier: Apache-2.0 OR GPL-2.0-only
// Checks each packet of an isolated container against its network policies. See design/policy.md.
#pragma once

#include "flows.h"
#include "guard.h"

enum : u16 { DNS = 53 };

INLINE u32 profile_of(const struct port *port, enum direction direction) {
    return direction == EGRESS ? port->egress_profile : port->ingress_profile;
}

INLINE struct peer find_peer(const struct port *port, const struct address *address) {
    struct peer_key key = {ALL_BITS(struct peer_key), port->ruleset, *address};
    const struct peer *peer = bpf_map_lookup_elem(&peers, &key);
    return peer ? *peer : (struct peer){};
}

// Returns whether a rule allows the flow of `packet`, which travels in `direction`. Its requests travel in `opened`.
INLINE bool has_rule(const struct port *port, const struct peer *peer, const struct packet *packet,
                     enum direction direction, enum direction opened) {
    u32 profile = profile_of(port, opened);
    if (!profile) {
        return true;
    }

    u16 service = direction == opened ? packet->destination_port : packet->source_port;
    bool is_query = service == swap16(DNS) && (packet->protocol == IPPROTO_UDP || packet->protocol == IPPROTO_TCP);
    if (opened == EGRESS && peer->is_dns_server && is_query) {
        return true;
    }

    struct rule rule = {ALL_BITS(struct rule), port->ruleset, profile, peer->class, 0, packet->protocol, service};
    if (rule.class && bpf_map_lookup_elem(&rules, &rule)) {
        return true;
    }

    struct range range = {ALL_BITS(struct range), port->ruleset, profile, *peer_address(packet, direction)};
    const u32 *class = bpf_map_lookup_elem(&ranges, &range);
    if (!class) {
        return false;
    }
    rule.class = *class;
    return bpf_map_lookup_elem(&rules, &rule);
}

// A container that has its own interface may also have its own DHCP client. If its unicast renewals are denied, it
// renews by broadcast instead.
INLINE bool is_dhcp(const struct packet *packet, enum direction direction) {
    bool is_ipv4 = packet->source.version == IPV4;
    u16 client = is_ipv4 ? swap16(DHCP_CLIENT) : swap16(DHCP6_CLIENT);
    u16 server = is_ipv4 ? swap16(DHCP_SERVER) : swap16(DHCP6_SERVER);
    if (direction == INGRESS) {
        return packet->source_port == server && packet->destination_port == client;
    }
    bool is_to_all = is_ipv4 ? is_broadcast(&packet->destination) : is_multicast(&packet->destination);
    return is_to_all && packet->source_port == client && packet->destination_port == server;
}

// Returns whether the link needs `packet`: IGMP (RFC 9776), MLD (RFC 9777), neighbor discovery (RFC 4861) or DHCP.
INLINE bool is_link_control(const struct port *port, const struct packet *packet, enum direction direction) {
    if (packet->fragment != WHOLE) {
        return false;
    }
    if (packet->protocol == IPPROTO_UDP) {
        return port->kind == SANDBOX_LINK && is_dhcp(packet, direction);
    }

    const struct address *destination = &packet->destination;
    if (packet->source.version == IPV4) {
        return packet->protocol == IPPROTO_IGMP && is_multicast(destination);
    }
    if (packet->protocol != IPPROTO_ICMPV6) {
        return false;
    }
    if ((packet->type >= MLD_QUERY && packet->type <= MLD_DONE) || packet->type == MLD2_REPORT) {
        return is_multicast(destination);
    }
    if (packet->type < ROUTER_SOLICITATION || packet->type > NEIGHBOR_ADVERTISEMENT || packet->hop_limit != 255) {
        return false;
    }

    // The host would forward a neighbor discovery message to any address.
    return port->kind != HOST_PORT || direction == INGRESS || is_multicast(destination) || is_link_local(destination) ||
           is_link_local(&packet->source) || has_same_prefix64(&packet->source, destination);
}

// Returns whether `packet` is an ICMP error about one of the port's flows.
INLINE bool is_related(struct __sk_buff *skb, const struct port *port, const struct tracker *tracker,
                       const struct packet *packet, enum direction direction) {
    struct packet quoted;
    if (!parse_quoted(skb, packet, &quoted)) {
        return false;
    }

    struct flow_key key;
    make_key(&quoted, !direction, &key);
    struct peer peer = find_peer(port, peer_address(&quoted, !direction));
    bool is_connection;
    const struct flow *flow = find_flow(tracker, &key, &is_connection);
    return flow && belongs_to(flow, &peer);
}

// Opening a flow always needs a rule, even if there is one in the opposite direction.
INLINE bool opens_flow(const struct packet *packet) {
    if (packet->protocol == IPPROTO_TCP) {
        return (packet->type & (TCP_SYN | TCP_ACK)) == TCP_SYN;
    }
    return is_echo_request(packet);
}

// Checks a packet against the rule for its flow, so that removing the rule stops both directions at once.
INLINE bool check_flow(const struct port *port, const struct tracker *tracker, const struct packet *packet,
                       enum direction direction) {
    struct peer peer = find_peer(port, peer_address(packet, direction));
    if (is_icmp(packet) && !is_echo_request(packet) && !is_echo_reply(packet)) {
        return has_rule(port, &peer, packet, direction, direction);
    }

    struct flow_key key;
    make_key(packet, direction, &key);
    bool is_connection;
    struct flow *stored = find_flow(tracker, &key, &is_connection);

    bool is_known = stored && belongs_to(stored, &peer);
    if (is_known && opens_flow(packet)) {
        is_known = stored->opened == direction && (stored->state & CLOSED) != CLOSED;
    }

    struct flow flow = {.peer = peer.endpoint, .opened = direction};
    if (is_known) {
        flow.opened = stored->opened;
        flow.state = stored->state;
    }

    bool is_allowed = has_rule(port, &peer, packet, direction, flow.opened);
    if (is_allowed) {
        flow.state = next_state(flow.state, packet, flow.opened != direction);
    } else if (!is_known) {
        return false;
    }

    // A denied flow stays too. Otherwise, the server's next packet would open it in the other direction.
    flow.last_use = tracker->now;
    flow.lifetime = lifetime(&flow, packet);
    save_flow(tracker, &key, &flow, stored, is_connection);
    return is_allowed;
}

// Returns whether the policies of the port with this number allow a frame with this EtherType.
INLINE bool policy_allows(struct __sk_buff *skb, u32 number, const struct port *port, u16 type,
                          const struct packet *packet, enum direction direction) {
    if (!packet->source.version) {
        return type == swap16(ETH_P_ARP) || !profile_of(port, direction);
    }
    if (is_link_control(port, packet, direction)) {
        return true;
    }

    struct tracker tracker;
    if (!open_tracker(number, &tracker)) {
        return false;
    }

    // The first fragment decides for the others, which are useless without it.
    struct flow_key key;
    if (packet->fragment == LATER_FRAGMENT) {
        // They can overtake it on their way through other networks.
        bool is_from_lan = direction == INGRESS && (port->kind == SANDBOX_LINK || port->kind == GUARD_PORT);
        make_fragment_key(packet, direction, &key);
        return is_from_lan || !profile_of(port, direction) || find_other(&tracker, &key);
    }

    if (!is_related(skb, port, &tracker, packet, direction) && !check_flow(port, &tracker, packet, direction)) {
        return false;
    }
    if (packet->fragment == FIRST_FRAGMENT) {
        make_fragment_key(packet, direction, &key);
        save_other(&tracker, &key, &(struct flow){.last_use = tracker.now, .lifetime = SHORT_LIFETIME});
    }
    return true;
}
