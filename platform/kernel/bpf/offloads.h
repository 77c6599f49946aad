// SPDX-License-Identifier: Apache-2.0 OR GPL-2.0-only
// Checks that a frame's offloads cannot change its headers after the filters. See design/port-filter.md.
#pragma once

#include "metadata.h"
#include "packet.h"

// The SKB_GSO_* flags of linux/skbuff.h.
enum : u32 {
    GSO_TCPV4 = 1 << 0,
    GSO_TCPV6 = 1 << 4,
    GSO_GRE = 1 << 6 | 1 << 7,
    GSO_IP_IN_IP = 1 << 8 | 1 << 9,
    GSO_UDP_TUNNEL = 1 << 10 | 1 << 11,
    GSO_SCTP = 1 << 14,
    GSO_UDP = 1 << 17,
    GSO_TRANSPORTS = GSO_TCPV4 | GSO_TCPV6 | GSO_SCTP | GSO_UDP,
    // These do not move any header: an untrusted source, ECN and fixed IP IDs.
    GSO_HINTS = 1 << 1 | 1 << 2 | 1 << 3 | 1 << 19 | 3u << 30,
};

// The offsets of the checksum fields.
enum { TCP_CHECKSUM = 16, UDP_CHECKSUM = 6, SCTP_CHECKSUM = 8, GRE_CHECKSUM = 4 };

// Returns whether a checksum that starts at the transport header, and the segmentation, are those of its protocol.
INLINE bool suits_transport(struct __sk_buff *skb, const struct packet *packet, u16 checksum_offset, u32 gso_type) {
    u32 expected;
    if (packet->protocol == IPPROTO_TCP && checksum_offset == TCP_CHECKSUM) {
        expected = skb->protocol == swap16(ETH_P_IP) ? GSO_TCPV4 : GSO_TCPV6;
    } else if (packet->protocol == IPPROTO_UDP && checksum_offset == UDP_CHECKSUM) {
        expected = GSO_UDP;
    } else if (packet->protocol == IPPROTO_SCTP && checksum_offset == SCTP_CHECKSUM) {
        expected = GSO_SCTP;
    } else {
        // GRE leaves its own checksum open if its payload has none.
        return packet->protocol == IPPROTO_GRE && checksum_offset == GRE_CHECKSUM && !skb->gso_size;
    }
    return !skb->gso_size || gso_type == expected;
}

// Returns whether the packet can be a container's own tunnel, and the segmentation is that of its protocol.
INLINE bool suits_tunnel(struct __sk_buff *skb, const struct packet *packet, u32 gso_type) {
    u32 outer = gso_type & ~GSO_TRANSPORTS;
    u32 expected;
    switch (packet->protocol) {
    case IPPROTO_UDP:
        // Foo-over-UDP puts one of the other tunnels inside.
        outer &= ~(GSO_GRE | GSO_IP_IN_IP);
        expected = GSO_UDP_TUNNEL;
        break;
    case IPPROTO_GRE:
        expected = GSO_GRE;
        break;
    case IPPROTO_IPIP:
    case IPPROTO_IPV6:
        expected = GSO_IP_IN_IP;
        break;
    default:
        return false;
    }
    return !skb->gso_size || (outer && !(outer & ~expected));
}

// The kernel or the NIC writes the checksum and the segments' headers at the positions in the metadata, which the
// sender can choose. They must therefore agree with the frame's contents.
INLINE bool offloads_are_safe(struct __sk_buff *skb, const struct packet *packet) {
    if (!has_open_checksum(skb)) {
        // Such a batch keeps the headers of its segments, which no filter reads.
        return !skb->gso_size;
    }

    struct checksum checksum = {};
    struct headers headers = {};
    READ(checksum, skb, sk_buff, csum_start);
    READ(headers, skb, sk_buff, inner_transport_header);
    if (headers.protocol != skb->protocol || packet->fragment != WHOLE) {
        return false;
    }

    u32 transport = headers.mac + packet->transport;
    u32 gso_type = skb->gso_size ? read_gso_type(skb) & ~GSO_HINTS : 0;
    if (checksum.start == transport) {
        return headers.transport == transport && suits_transport(skb, packet, checksum.offset, gso_type);
    }

    // A tunnel leaves the checksum of its payload open. The sender could write anything there anyway, except in
    // mDNS, whose header a guard reads.
    u32 payload = transport + UDP_LENGTH;
    if (checksum.start < payload || is_mdns(packet) || !suits_tunnel(skb, packet, gso_type)) {
        return false;
    }
    // IP in IP has no transport header of its own, and neither has a frame from a virtual machine's tunnel.
    if (headers.transport != transport && headers.transport != checksum.start) {
        return false;
    }
    // Segmentation also changes the inner headers, which must not overlap the outer IP header or the ports.
    u32 inner = packet->protocol == IPPROTO_UDP ? payload : transport;
    return !skb->gso_size || (headers.inner_network >= inner && headers.inner_transport >= payload);
}
