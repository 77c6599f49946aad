// SPDX-License-Identifier: Apache-2.0 OR GPL-2.0-only
// Reads a frame's offloads from the kernel's `struct sk_buff`, because `struct __sk_buff` omits them.
#pragma once

#include "kernel.h"

// The loader finds these fields by name in the kernel's type information (BTF).
struct sk_buff {
    u8 ip_summed : 2;
    u16 csum_start;
    u16 inner_transport_header;
    u32 end;
    u8 *head;
} __attribute__((preserve_access_index));

struct skb_shared_info {
    u32 gso_type;
} __attribute__((preserve_access_index));

// Without BTF, the loader provides their offsets in bytes. See layout.rs.
const volatile struct {
    u32 is_set;
    u32 ip_summed;
    u32 csum_start;
    u32 inner_transport_header;
    u32 end;
    u32 head;
    u32 gso_type;
} layout = {};

// The position of `ip_summed` in its byte, without BTF.
enum { IP_SUMMED_SHIFT = 5 };

enum { BYTE_OFFSET = 0, BYTE_SIZE = 1, LEFT_SHIFT = 4, RIGHT_SHIFT = 5 };
#define FIELD_INFO(type, field, kind) __builtin_preserve_field_info(((struct type *)0)->field, kind)
#define OFFSET(type, field) (layout.is_set ? layout.field : FIELD_INFO(type, field, BYTE_OFFSET))

// Reads `to` from a field, and from those that follow it. Leaves zeros if that fails.
#define READ(to, base, type, field) bpf_probe_read_kernel(&(to), sizeof(to), (const u8 *)(base) + OFFSET(type, field))

enum { CHECKSUM_PARTIAL = 3 };

// The checksum covers everything from `start`, and will be written `offset` bytes after it.
struct checksum {
    u16 start;
    u16 offset;
};

// Consecutive fields of `struct sk_buff`. These positions, and the start of a checksum, count from the buffer's head.
struct headers {
    u16 inner_transport;
    u16 inner_network;
    u16 inner_mac;
    u16 protocol;
    u16 transport;
    u16 network;
    u16 mac;
};

// Returns whether the kernel or a NIC has yet to write a checksum, or that cannot be determined.
INLINE bool has_open_checksum(struct __sk_buff *skb) {
    u64 bits = 0;
    if (layout.is_set) {
        long error = bpf_probe_read_kernel(&bits, 1, (const u8 *)skb + layout.ip_summed);
        return error || (bits >> IP_SUMMED_SHIFT & 3) == CHECKSUM_PARTIAL;
    }

    const u8 *address = (const u8 *)skb + FIELD_INFO(sk_buff, ip_summed, BYTE_OFFSET);
    long error = bpf_probe_read_kernel(&bits, FIELD_INFO(sk_buff, ip_summed, BYTE_SIZE), address);
    bits <<= FIELD_INFO(sk_buff, ip_summed, LEFT_SHIFT);
    bits >>= FIELD_INFO(sk_buff, ip_summed, RIGHT_SHIFT);
    return error || bits == CHECKSUM_PARTIAL;
}

// Returns the SKB_GSO_* flags, or 0 if they cannot be read.
INLINE u32 read_gso_type(struct __sk_buff *skb) {
    const u8 *head = nullptr;
    u32 end = 0;
    u32 gso_type = 0;
    READ(head, skb, sk_buff, head);
    READ(end, skb, sk_buff, end);
    READ(gso_type, head + end, skb_shared_info, gso_type);
    return gso_type;
}
