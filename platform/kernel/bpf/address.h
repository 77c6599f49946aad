// SPDX-License-Identifier: Apache-2.0 OR GPL-2.0-only
// MAC and IP addresses. All are in network byte order.
#pragma once

#include "kernel.h"

struct mac {
    u16 parts[3];
};

enum : u32 { IPV4 = 4, IPV6 = 6 };

// An IPv4 address is in the first word, and the others are zero.
struct address {
    u32 version;
    u32 words[4];
};

INLINE bool is_same_mac(const struct mac *a, const struct mac *b) {
    return !((a->parts[0] ^ b->parts[0]) | (a->parts[1] ^ b->parts[1]) | (a->parts[2] ^ b->parts[2]));
}

INLINE bool is_group_mac(const struct mac *mac) {
    return mac->parts[0] & swap16(0x0100);
}

// Returns whether `mac` can be that of 224.0.0.251 or ff02::fb.
INLINE bool is_mdns_mac(const struct mac *mac) {
    return is_group_mac(mac) && mac->parts[2] == swap16(0x00fb);
}

// Returns whether `mac` starts with 01:80:c2:00:00. A bridge delivers such frames to the port itself (IEEE 802.1D).
INLINE bool is_reserved_mac(const struct mac *mac) {
    return !((mac->parts[0] ^ swap16(0x0180)) | (mac->parts[1] ^ swap16(0xc200)) | (mac->parts[2] & swap16(0xff00)));
}

INLINE bool has_same_prefix64(const struct address *a, const struct address *b) {
    return !((a->words[0] ^ b->words[0]) | (a->words[1] ^ b->words[1]));
}

INLINE bool is_same_address(const struct address *a, const struct address *b) {
    return has_same_prefix64(a, b) && !((a->words[2] ^ b->words[2]) | (a->words[3] ^ b->words[3]));
}

INLINE bool is_unspecified(const struct address *address) {
    return !(address->words[0] | address->words[1] | address->words[2] | address->words[3]);
}

INLINE bool is_broadcast(const struct address *address) {
    return address->version == IPV4 && address->words[0] == 0xffffffff;
}

INLINE bool is_multicast(const struct address *address) {
    u8 first = address->words[0];
    return address->version == IPV4 ? first >> 4 == 0xe : first == 0xff;
}

INLINE bool is_link_local(const struct address *address) {
    return address->version == IPV6 && address->words[0] == swap32(0xfe800000) && !address->words[1];
}

// Returns whether `address` ends with the interface identifier that derives from `mac` (RFC 4291 appendix A).
INLINE bool derives_from(const struct address *address, const struct mac *mac) {
    u32 high = (mac->parts[0] ^ 0x02) | (mac->parts[1] & 0xff) << 16 | 0xffu << 24;
    u32 low = 0xfe | (mac->parts[1] & 0xff00) | (u32)mac->parts[2] << 16;
    return address->version == IPV6 && address->words[2] == high && address->words[3] == low;
}
