// SPDX-License-Identifier: Apache-2.0 OR GPL-2.0-only
// Keeps the containers on a bridge from posing as each other, or as a router.
#pragma once

#include "maps.h"
#include "packet.h"

// The start of an ARP packet for Ethernet and IPv4 (RFC 826).
struct arp {
    u16 hardware;
    u16 protocol;
    u16 lengths;
    u16 operation;
    struct mac sender_mac;
    u16 sender[2];
};

// Reads the sender's IP address. Fails unless the packet has the MAC address of `port`, at the usual position.
INLINE bool parse_arp(struct __sk_buff *skb, const struct port *port, struct address *sender) {
    struct arp arp;
    if (!LOAD(skb, ETHERNET_LENGTH, arp)) {
        return false;
    }
    *sender = (struct address){IPV4, {arp.sender[0] | (u32)arp.sender[1] << 16}};
    return arp.hardware == swap16(1) && arp.protocol == swap16(ETH_P_IP) && arp.lengths == swap16(0x0604) &&
           is_same_mac(&arp.sender_mac, &port->mac);
}

// The length of a neighbor solicitation or advertisement without options (RFC 4861 sections 4.3 and 4.4).
enum { DISCOVERY_LENGTH = 24 };

// Reads the target of a neighbor solicitation or advertisement.
INLINE bool parse_target(struct __sk_buff *skb, const struct packet *packet, struct address *target) {
    target->version = IPV6;
    return packet->transport + DISCOVERY_LENGTH <= packet->end &&
           LOAD(skb, packet->transport + ICMP_LENGTH, target->words);
}

INLINE bool owns(const struct port *port, const struct address *address) {
    if (is_source(port, &port->mac, address)) {
        return true;
    }
    return derives_from(address, &port->mac) && (is_link_local(address) || port->flags & HAS_SLAAC);
}

// Any container on an overlay may claim its floating IPs.
INLINE bool is_floating(const struct port *port, const struct address *address) {
    return is_source(port, &(struct mac){}, address);
}

// A solicitation changes the receiver's neighbor entry for its source, and an advertisement that for its target.
INLINE bool discovery_is_honest(struct __sk_buff *skb, const struct port *port, const struct packet *packet) {
    // Further options could follow. Once br_netfilter has reassembled the message, its receiver would accept it.
    if (packet->fragment != WHOLE) {
        return false;
    }

    struct address subject = packet->source;
    bool is_solicitation = packet->type == NEIGHBOR_SOLICITATION;
    if (!is_solicitation && (packet->type != NEIGHBOR_ADVERTISEMENT || !parse_target(skb, packet, &subject))) {
        // The bridge is the only router.
        return false;
    }

    // Duplicate address detection (RFC 4862 section 5.4.2) and messages without a link-layer address are harmless.
    u32 length = packet->end - packet->transport;
    if (is_unspecified(&subject) || length == DISCOVERY_LENGTH || is_floating(port, &subject)) {
        return true;
    }

    // The only option must be the sender's own link-layer address.
    struct {
        u16 type_and_length;
        struct mac mac;
    } option;
    if (length != DISCOVERY_LENGTH + sizeof option || !LOAD(skb, packet->transport + DISCOVERY_LENGTH, option)) {
        return false;
    }
    return option.type_and_length == (is_solicitation ? swap16(0x0101) : swap16(0x0201)) &&
           is_same_mac(&option.mac, &port->mac) && owns(port, &subject);
}

INLINE bool may_send_from(const struct port *port, const struct packet *packet) {
    if (owns(port, &packet->source) || port->flags & IS_ROUTER || is_floating(port, &packet->source)) {
        return true;
    }

    // Duplicate address detection, MLD and DHCP send before there is an address. The host is no DHCP server.
    if (!is_unspecified(&packet->source)) {
        return false;
    }
    if (packet->source.version == IPV6) {
        return is_multicast(&packet->destination);
    }
    return port->kind == OVERLAY_PORT && is_broadcast(&packet->destination);
}

// Returns whether a container may send a frame with this EtherType to an overlay or a bridge of the host.
INLINE bool suits_bridge(struct __sk_buff *skb, const struct port *port, u16 type, const struct packet *packet) {
    if (type == swap16(ETH_P_ARP)) {
        // A probe has no sender address to forge (RFC 5227 section 1.1).
        struct address sender;
        return parse_arp(skb, port, &sender) &&
               (is_unspecified(&sender) || owns(port, &sender) || is_floating(port, &sender));
    }
    if (!packet->source.version) {
        // The receiver strips further VLAN tags with the ID 0 (`__netif_receive_skb_core`), and so would accept a
        // packet that was not checked.
        return port->kind == OVERLAY_PORT && type != swap16(ETH_P_8021Q) && type != swap16(ETH_P_8021AD);
    }
    if (!may_send_from(port, packet)) {
        return false;
    }

    // Later fragments have no type, and are useless without the first.
    if (!is_icmp(packet) || packet->fragment == LATER_FRAGMENT) {
        return true;
    }
    if (packet->source.version == IPV4) {
        return packet->type != ICMP_REDIRECT;
    }
    return packet->type < ROUTER_SOLICITATION || packet->type > NDP_REDIRECT || discovery_is_honest(skb, port, packet);
}
