// SPDX-License-Identifier: Apache-2.0 OR GPL-2.0-only
// Lets a guarded container send only from its own addresses, and only what an ordinary host sends.
#pragma once

#include "sources.h"

enum : u8 { IGMP1_REPORT = 18, IGMP2_REPORT = 22, IGMP2_LEAVE = 23, IGMP3_REPORT = 34 };
enum : u16 { DHCP_SERVER = 67, DHCP_CLIENT = 68, RIP = 520, RIPNG = 521, DHCP6_CLIENT = 546, DHCP6_SERVER = 547 };
enum : u16 { DNS_RESPONSE = 0x8000 };

// A macvlan interface receives the broadcasts of all VLANs on a trunk, so no tag passes in either direction.
INLINE bool is_plain_frame(struct __sk_buff *skb, u16 type) {
    return !skb->vlan_present && (type == swap16(ETH_P_IP) || type == swap16(ETH_P_IPV6) || type == swap16(ETH_P_ARP));
}

INLINE bool owns_target(struct __sk_buff *skb, const struct port *port, const struct packet *packet) {
    struct address target;
    return parse_target(skb, packet, &target) && owns(port, &target);
}

// Omits MLD queries, router advertisements and redirects.
INLINE bool is_host_icmpv6(struct __sk_buff *skb, const struct port *port, const struct packet *packet) {
    if (packet->type == ICMPV6_ECHO_REQUEST || packet->type == ICMPV6_ECHO_REPLY) {
        return true;
    }
    // A switch cannot inspect fragments (RFC 7113).
    if (packet->fragment != WHOLE) {
        return false;
    }

    switch (packet->type) {
    case ICMPV6_FIRST_ERROR ... ICMPV6_LAST_ERROR:
    case MLD_REPORT:
    case MLD_DONE:
    case MLD2_REPORT:
    case ROUTER_SOLICITATION:
    case NEIGHBOR_SOLICITATION:
        return true;
    case NEIGHBOR_ADVERTISEMENT:
        return owns_target(skb, port, packet);
    default:
        return false;
    }
}

// Omits responses, and probes, whose authority records contest a name (RFC 6762 section 8.2). The DNS server answers
// for the container's own names, from outside the guard.
INLINE bool is_mdns_question(struct __sk_buff *skb, const struct packet *packet) {
    // Another segment, or an overlapping fragment, could have another header.
    if (skb->gso_size || packet->fragment != WHOLE) {
        return false;
    }

    struct {
        u16 id, flags, questions, answers, authorities, additionals;
    } header;
    u32 start = packet->transport + UDP_LENGTH;
    if (start + sizeof header > packet->end || !pull(skb, start + sizeof header) || !LOAD(skb, start, header)) {
        return false;
    }
    return !(header.flags & swap16(DNS_RESPONSE)) && !header.authorities;
}

// Returns whether a frame for the mDNS group is a one-shot query (RFC 6762 section 5.1). Its sender may accept a
// response from any port, which a guard could not recognize. Such clients use no IP options or extension headers.
INLINE bool is_one_shot_query(struct __sk_buff *skb, u16 type) {
    bool is_ipv4 = type == swap16(ETH_P_IP);
    u8 protocol;
    u16 ports[2];
    if (type == swap16(ETH_P_ARP) || !LOAD(skb, ETHERNET_LENGTH + (is_ipv4 ? 9 : 6), protocol) ||
        !LOAD(skb, ETHERNET_LENGTH + (is_ipv4 ? IPV4_LENGTH : IPV6_LENGTH), ports)) {
        return false;
    }
    return protocol == IPPROTO_UDP && ports[0] != swap16(MDNS) && ports[1] == swap16(MDNS);
}

// Omits routing protocols, DHCP, mDNS responses and the messages of routers.
INLINE bool is_host_traffic(struct __sk_buff *skb, const struct port *port, const struct packet *packet) {
    bool is_ipv4 = packet->source.version == IPV4;
    u16 service = swap16(packet->destination_port);
    u32 type = packet->type;

    switch (packet->protocol) {
    case IPPROTO_TCP:
    case IPPROTO_GRE:
    case IPPROTO_ESP:
    case IPPROTO_SCTP:
        return true;
    case IPPROTO_UDP:
        if (is_mdns(packet) && !is_mdns_question(skb, packet)) {
            return false;
        }
        if (is_ipv4) {
            return service != DHCP_SERVER && service != DHCP_CLIENT && service != RIP;
        }
        return service != DHCP6_SERVER && service != DHCP6_CLIENT && service != RIPNG;
    case IPPROTO_ICMP:
        return is_ipv4 && type != ICMP_REDIRECT && type != ICMP_ROUTER_ADVERTISEMENT;
    case IPPROTO_IGMP:
        return is_ipv4 && (type == IGMP1_REPORT || type == IGMP2_REPORT || type == IGMP2_LEAVE || type == IGMP3_REPORT);
    case IPPROTO_ICMPV6:
        return !is_ipv4 && is_host_icmpv6(skb, port, packet);
    case IPPROTO_VRRP:
        return port->flags & HAS_VRRP;
    default:
        return false;
    }
}

// Returns whether a guarded container may send a frame with this EtherType to its LAN.
INLINE bool suits_lan(struct __sk_buff *skb, const struct port *port, u16 type, const struct packet *packet) {
    if (!is_plain_frame(skb, type)) {
        return false;
    }
    if (type == swap16(ETH_P_ARP)) {
        struct address sender;
        return parse_arp(skb, port, &sender) && owns(port, &sender);
    }
    if (owns(port, &packet->source) || port->flags & IS_ROUTER) {
        return packet->fragment == LATER_FRAGMENT || is_host_traffic(skb, port, packet);
    }

    // Duplicate address detection and its MLD reports are sent before the address is usable.
    bool is_icmpv6 = packet->source.version == IPV6 && is_icmp(packet) && packet->fragment == WHOLE;
    if (!is_icmpv6 || !is_unspecified(&packet->source)) {
        return false;
    }
    if (packet->type == NEIGHBOR_SOLICITATION) {
        return owns_target(skb, port, packet);
    }
    return packet->type == MLD_REPORT || packet->type == MLD2_REPORT;
}
