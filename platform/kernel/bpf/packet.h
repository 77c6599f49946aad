// SPDX-License-Identifier: Apache-2.0 OR GPL-2.0-only
// Reads a frame's headers.
#pragma once

#include "address.h"

// Lengths in bytes.
enum {
    ETHERNET_LENGTH = 14,
    IPV4_LENGTH = 20,
    IPV6_LENGTH = 40,
    TCP_LENGTH = 20,
    UDP_LENGTH = 8,
    SCTP_LENGTH = 12,
    ICMP_LENGTH = 8,
    // No check reads further into any other message, such as ARP, neighbor discovery or an ICMP error.
    MESSAGE_LENGTH = 128,
};

enum { MAX_EXTENSION_HEADERS = 4 };
enum : u16 { MDNS = 5353 };
enum : u8 { TCP_FIN = 0x01, TCP_SYN = 0x02, TCP_RST = 0x04, TCP_ACK = 0x10 };
enum : u8 {
    ICMP_ECHO_REPLY = 0,
    ICMP_UNREACHABLE = 3,
    ICMP_REDIRECT = 5,
    ICMP_ECHO_REQUEST = 8,
    ICMP_ROUTER_ADVERTISEMENT = 9,
    ICMP_TIME_EXCEEDED = 11,
    ICMP_PARAMETER_PROBLEM = 12,
};
enum : u8 {
    ICMPV6_FIRST_ERROR = 1,
    ICMPV6_LAST_ERROR = 4,
    ICMPV6_ECHO_REQUEST = 128,
    ICMPV6_ECHO_REPLY = 129,
    MLD_QUERY = 130,
    MLD_REPORT = 131,
    MLD_DONE = 132,
    ROUTER_SOLICITATION = 133,
    NEIGHBOR_SOLICITATION = 135,
    NEIGHBOR_ADVERTISEMENT = 136,
    NDP_REDIRECT = 137,
    MLD2_REPORT = 143,
};

// The kernel has already moved the first VLAN tag out of a received frame.
struct ethernet {
    struct mac destination;
    struct mac source;
    u16 type;
};

enum fragment : u32 { WHOLE, FIRST_FRAGMENT, LATER_FRAGMENT };

struct packet {
    // The version is 0 unless the frame has an IP packet.
    struct address source;
    struct address destination;
    // The offsets of the transport header and of the packet's end. What follows that is padding.
    u32 transport;
    u32 end;
    enum fragment fragment;
    u32 fragment_id;
    // IPPROTO_NONE unless the frame has an IP packet.
    u32 protocol;
    u32 hop_limit;
    // The type of an ICMP or IGMP message, or the flags of a TCP segment.
    u32 type;
    // In network byte order, and 0 if the protocol has none. The ID of a ping counts as the port of its requester.
    u16 source_port;
    u16 destination_port;
};

// Moves the first `length` bytes, or all if there are fewer, out of pages that their sender could still write to.
INLINE bool pull(struct __sk_buff *skb, u32 length) {
    if (length > skb->len) {
        length = skb->len;
    }
    return skb->data_end - skb->data >= length || bpf_skb_pull_data(skb, length) == 0;
}

// Copies bytes that have been pulled. Fails if the frame is too short.
#define LOAD(skb, offset, to) (bpf_skb_load_bytes(skb, offset, &(to), sizeof(to)) == 0)

// Works like LOAD without a call into the kernel, but fails for bytes that have not been pulled. `offset` must be even.
#define COPY(skb, offset, to) copy(skb, offset, &(to), sizeof(to))

INLINE bool copy(struct __sk_buff *skb, u64 offset, void *to, u32 length) {
    // The verifier needs a limit on the very register that is added to the pointer. No header starts near it.
    asm volatile("" : "+r"(offset));
    if (offset > 0x7fff) {
        return false;
    }

    const u8 *from = (const u8 *)(u64)skb->data + offset;
    if (from + length > (const u8 *)(u64)skb->data_end) {
        return false;
    }
    __builtin_memcpy(to, __builtin_assume_aligned(from, 2), length);
    return true;
}

// Returns the end of a packet whose header has `length` as its length after `start`. A batch above 64 KiB has none.
INLINE u32 find_end(struct __sk_buff *skb, u32 start, u16 length) {
    return length ? start + swap16(length) : skb->gso_size ? skb->len : start;
}

// RFC 791 section 3.1.
INLINE bool parse_ipv4(struct __sk_buff *skb, u32 offset, struct packet *packet) {
    struct {
        u8 version_and_length, service;
        u16 length, id, fragment;
        u8 time_to_live, protocol;
        u16 checksum;
        u32 source, destination;
    } ip;
    if (!pull(skb, offset + sizeof ip) || !COPY(skb, offset, ip)) {
        return false;
    }

    u32 header_length = (ip.version_and_length & 0xf) * 4;
    packet->source = (struct address){IPV4, {ip.source}};
    packet->destination = (struct address){IPV4, {ip.destination}};
    packet->transport = offset + header_length;
    packet->end = find_end(skb, offset, ip.length);
    packet->protocol = ip.protocol;
    packet->hop_limit = ip.time_to_live;
    if (ip.fragment & swap16(0x3fff)) {
        packet->fragment = ip.fragment & swap16(0x1fff) ? LATER_FRAGMENT : FIRST_FRAGMENT;
        packet->fragment_id = ip.id | ip.protocol << 16;
    }
    return ip.version_and_length >> 4 == 4 && header_length >= IPV4_LENGTH;
}

INLINE bool is_extension_header(u32 protocol) {
    return protocol == IPPROTO_HOPOPTS || protocol == IPPROTO_ROUTING || protocol == IPPROTO_FRAGMENT ||
           protocol == IPPROTO_DSTOPTS;
}

// RFC 8200 sections 3 and 4. Fails if extension headers hide the protocol.
INLINE bool parse_ipv6(struct __sk_buff *skb, u32 offset, struct packet *packet) {
    struct {
        u8 version, class_and_flow[3];
        u16 length;
        u8 next_header, hop_limit;
        u32 source[4], destination[4];
    } ip;
    if (!pull(skb, offset + sizeof ip) || !COPY(skb, offset, ip) || ip.version >> 4 != 6) {
        return false;
    }

    packet->source.version = IPV6;
    packet->destination.version = IPV6;
    __builtin_memcpy(packet->source.words, ip.source, sizeof ip.source);
    __builtin_memcpy(packet->destination.words, ip.destination, sizeof ip.destination);
    packet->transport = offset + IPV6_LENGTH;
    packet->end = find_end(skb, packet->transport, ip.length);
    packet->protocol = ip.next_header;
    packet->hop_limit = ip.hop_limit;

    for (int count = 0; count < MAX_EXTENSION_HEADERS && is_extension_header(packet->protocol); count++) {
        struct {
            u8 next_header, length;
            u16 fragment;
            u32 fragment_id;
        } extension;
        if (!pull(skb, packet->transport + sizeof extension) || !LOAD(skb, packet->transport, extension)) {
            return false;
        }

        bool is_fragment = packet->protocol == IPPROTO_FRAGMENT;
        packet->protocol = extension.next_header;
        packet->transport += is_fragment ? sizeof extension : (extension.length + 1) * 8;
        // A first fragment could end before this header, and name a false protocol in its padding (RFC 7113).
        if (packet->transport > packet->end) {
            return false;
        }
        if (is_fragment) {
            if (packet->fragment != WHOLE) {
                return false;
            }
            packet->fragment_id = extension.fragment_id;
            packet->fragment = extension.fragment & swap16(0xfff8) ? LATER_FRAGMENT : FIRST_FRAGMENT;
            if (packet->fragment == LATER_FRAGMENT) {
                return true;
            }
        }
    }
    return !is_extension_header(packet->protocol);
}

INLINE bool is_icmp(const struct packet *packet) {
    return packet->protocol == (packet->source.version == IPV4 ? IPPROTO_ICMP : IPPROTO_ICMPV6);
}

INLINE bool is_echo_request(const struct packet *packet) {
    u32 type = packet->source.version == IPV4 ? ICMP_ECHO_REQUEST : ICMPV6_ECHO_REQUEST;
    return is_icmp(packet) && packet->type == type;
}

INLINE bool is_echo_reply(const struct packet *packet) {
    u32 type = packet->source.version == IPV4 ? ICMP_ECHO_REPLY : ICMPV6_ECHO_REPLY;
    return is_icmp(packet) && packet->type == type;
}

INLINE bool has_ports(const struct packet *packet) {
    return packet->protocol == IPPROTO_TCP || packet->protocol == IPPROTO_UDP || packet->protocol == IPPROTO_SCTP;
}

INLINE bool is_mdns(const struct packet *packet) {
    bool has_port = packet->source_port == swap16(MDNS) || packet->destination_port == swap16(MDNS);
    return packet->protocol == IPPROTO_UDP && has_port;
}

// Reads the first eight bytes of the transport header, which are all that an ICMP error must quote.
INLINE bool parse_transport(struct __sk_buff *skb, struct packet *packet) {
    if (!has_ports(packet) && !is_icmp(packet) && packet->protocol != IPPROTO_IGMP) {
        return true;
    }

    // A first fragment could end before these fields, and have decoys in its padding (RFC 7113).
    u16 header[4];
    if (packet->transport + sizeof header > packet->end || !pull(skb, packet->transport + sizeof header) ||
        !COPY(skb, packet->transport, header)) {
        return false;
    }

    if (has_ports(packet)) {
        packet->source_port = header[0];
        packet->destination_port = header[1];
        return true;
    }

    packet->type = header[0] & 0xff;
    if (is_echo_request(packet)) {
        packet->source_port = header[2];
    } else if (is_echo_reply(packet)) {
        packet->destination_port = header[2];
    }
    return true;
}

// Returns how much of the transport header and the payload the checks may read.
INLINE u32 readable_length(struct __sk_buff *skb, const struct packet *packet) {
    // The headers that the sender's TCP or UDP has built are in place, so ordinary traffic copies nothing.
    if (packet->protocol == IPPROTO_TCP) {
        return TCP_LENGTH;
    }
    if (packet->protocol == IPPROTO_UDP) {
        return UDP_LENGTH;
    }
    // Each buffer of an SCTP batch is one segment, so pulling any payload would corrupt it. The only other batches
    // that pass are GRE and IP tunnels, which may carry SCTP, and of which no check reads more.
    return skb->gso_size ? SCTP_LENGTH : MESSAGE_LENGTH;
}

// Fills in `packet` from a frame with this EtherType. Fails if it has an IP packet whose headers are incomplete.
INLINE bool parse(struct __sk_buff *skb, u16 type, struct packet *packet) {
    *packet = (struct packet){.transport = ETHERNET_LENGTH, .protocol = IPPROTO_NONE};
    if (type == swap16(ETH_P_IP) && !parse_ipv4(skb, ETHERNET_LENGTH, packet)) {
        return false;
    }
    if (type == swap16(ETH_P_IPV6) && !parse_ipv6(skb, ETHERNET_LENGTH, packet)) {
        return false;
    }
    if (packet->fragment == LATER_FRAGMENT) {
        return true;
    }

    if (!pull(skb, packet->transport + readable_length(skb, packet)) || !parse_transport(skb, packet)) {
        return false;
    }
    if (packet->protocol != IPPROTO_TCP) {
        return true;
    }

    struct {
        u8 data_offset, flags;
    } tcp;
    if (packet->transport + TCP_LENGTH > packet->end || !COPY(skb, packet->transport + 12, tcp)) {
        return false;
    }
    packet->type = tcp.flags;
    return true;
}

// Nothing writes to this variable. Since something could, the verifier does not know that it is 0.
volatile u32 unknown_zero = 0;

// Makes the verifier forget what it has learned about `packet`, whose contents stay the same.
//
// Each path through `parse` tells the verifier something else about the fields, such as the IP version or the range of
// an offset, so it would check all the code that follows once for each of them. That takes more than the million steps
// that it allows on Linux 6.18. Once the fields are unknown, the paths look alike, and it checks that code only once.
INLINE void hide_from_verifier(struct packet *packet) {
    // Without `volatile`, the compiler keeps copies of the fields, for which the stack has no room.
    typedef volatile u32 __attribute__((may_alias)) word;
    word *words = (word *)packet;
    u32 zero = unknown_zero;
#pragma unroll
    for (u32 index = 0; index < sizeof *packet / sizeof *words; index++) {
        words[index] ^= zero;
    }
}

// Fills in `quoted` from the packet that `error` is about. Fails unless `error` is an ICMP error for its sender.
INLINE bool parse_quoted(struct __sk_buff *skb, const struct packet *error, struct packet *quoted) {
    if (!is_icmp(error)) {
        return false;
    }

    *quoted = (struct packet){};
    u32 type = error->type;
    u32 offset = error->transport + ICMP_LENGTH;
    if (error->source.version == IPV4) {
        bool is_error = type == ICMP_UNREACHABLE || type == ICMP_TIME_EXCEEDED || type == ICMP_PARAMETER_PROBLEM;
        if (!is_error || !parse_ipv4(skb, offset, quoted)) {
            return false;
        }
    } else if (type < ICMPV6_FIRST_ERROR || type > ICMPV6_LAST_ERROR || !parse_ipv6(skb, offset, quoted)) {
        return false;
    }

    quoted->end = error->end;
    return quoted->fragment != LATER_FRAGMENT && is_same_address(&quoted->source, &error->destination) &&
           parse_transport(skb, quoted);
}
