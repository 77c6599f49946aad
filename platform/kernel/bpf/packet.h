// SPDX-License-Identifier: Apache-2.0 OR GPL-2.0-only
// Finds a frame's transport header.
#pragma once

#include "kernel.h"

// Lengths in bytes.
enum { ETHERNET_LENGTH = 14, IPV4_LENGTH = 20, IPV6_LENGTH = 40, TCP_LENGTH = 20, UDP_LENGTH = 8, SCTP_LENGTH = 12 };
// No rule reads further into any other message, such as ARP, neighbor discovery or an ICMP error.
enum { MESSAGE_LENGTH = 128 };

enum { MAX_EXTENSION_HEADERS = 4 };
// The "more fragments" flag and the fragment offset (RFC 791 section 3.1).
enum { FRAGMENT_BITS = 0x3fff };

struct ipv4_start {
    u8 version_and_length;
    u8 service;
    u16 length;
    u16 id;
    u16 fragment;
    u8 time_to_live;
    u8 protocol;
};

struct ipv6_start {
    u8 version;
    u8 class_and_flow[3];
    u16 length;
    u8 next_header;
};

struct packet {
    // The offset of the transport header from the start of the frame.
    u32 transport;
    // IPPROTO_FRAGMENT for any fragment, and IPPROTO_NONE for a frame that is not valid IP.
    u8 protocol;
};

// Moves the first `length` bytes, or all if there are fewer, out of pages that their sender could still write to.
INLINE bool pull(struct __sk_buff *skb, u32 length) {
    if (length > skb->len) {
        length = skb->len;
    }
    return skb->data_end - skb->data >= length || bpf_skb_pull_data(skb, length) == 0;
}

// Returns the network header, or null if the frame ends before `length` bytes of it.
INLINE const void *network_header(struct __sk_buff *skb, u32 length) {
    if (!pull(skb, ETHERNET_LENGTH + length)) {
        return nullptr;
    }
    const u8 *header = (const u8 *)(u64)skb->data + ETHERNET_LENGTH;
    return header + length <= (const u8 *)(u64)skb->data_end ? header : nullptr;
}

INLINE void parse_ipv4(struct __sk_buff *skb, struct packet *packet) {
    const struct ipv4_start *ip = network_header(skb, IPV4_LENGTH);
    if (!ip) {
        return;
    }

    u32 length = (ip->version_and_length & 0xf) * 4;
    if (ip->version_and_length >> 4 == 4 && length >= IPV4_LENGTH) {
        packet->transport = ETHERNET_LENGTH + length;
        packet->protocol = swap16(ip->fragment) & FRAGMENT_BITS ? IPPROTO_FRAGMENT : ip->protocol;
    }
}

// With too many extension headers, the protocol is that of the next one.
INLINE void parse_ipv6(struct __sk_buff *skb, struct packet *packet) {
    const struct ipv6_start *ip = network_header(skb, IPV6_LENGTH);
    if (!ip || ip->version >> 4 != 6) {
        return;
    }

    u32 offset = ETHERNET_LENGTH + IPV6_LENGTH;
    u8 protocol = ip->next_header;
    for (int count = 0; count < MAX_EXTENSION_HEADERS; count++) {
        if (protocol != IPPROTO_HOPOPTS && protocol != IPPROTO_ROUTING && protocol != IPPROTO_DSTOPTS) {
            break;
        }

        // The length is in units of eight bytes, without the first eight (RFC 8200 section 4.3).
        struct { u8 next_header, length; } extension = {};
        if (!pull(skb, offset + sizeof extension) || bpf_skb_load_bytes(skb, offset, &extension, sizeof extension)) {
            return;
        }
        protocol = extension.next_header;
        offset += (extension.length + 1) * 8;
    }
    packet->transport = offset;
    packet->protocol = protocol;
}

// Fills in `packet`. Fails only if there is no memory for the headers.
INLINE bool parse(struct __sk_buff *skb, struct packet *packet) {
    *packet = (struct packet){.transport = ETHERNET_LENGTH, .protocol = IPPROTO_NONE};
    // The kernel has already moved the first VLAN tag out of the frame.
    if (skb->protocol == swap16(ETH_P_IP)) {
        parse_ipv4(skb, packet);
    } else if (skb->protocol == swap16(ETH_P_IPV6)) {
        parse_ipv6(skb, packet);
    }

    // The headers that the sender's TCP or UDP has built are in place, so ordinary traffic copies nothing.
    switch (packet->protocol) {
    case IPPROTO_TCP:
        return pull(skb, packet->transport + TCP_LENGTH);
    case IPPROTO_UDP:
        return pull(skb, packet->transport + UDP_LENGTH);
    default:
        // Each buffer of an SCTP batch is one segment, so pulling any payload would corrupt it. The only other batches
        // that pass are GRE and IP tunnels, which may carry SCTP, and of which no rule reads more.
        return pull(skb, packet->transport + (skb->gso_size ? SCTP_LENGTH : MESSAGE_LENGTH));
    }
}
