// SPDX-License-Identifier: Apache-2.0 OR GPL-2.0-only
// The parts of the kernel's stable interface that the filter uses (linux/bpf.h, linux/pkt_cls.h and linux/in.h).
//
// The object file describes every type that it uses, so it would change with the version of the system's headers.
#pragma once

typedef unsigned char u8;
typedef unsigned short u16;
typedef unsigned int u32;
typedef unsigned long long u64;

#define INLINE static inline __attribute__((always_inline))
#define SECTION(name) __attribute__((section(name), used))

// Converts to and from network byte order. The object is only built for little-endian machines.
#define swap16(value) __builtin_bswap16(value)
#define swap32(value) __builtin_bswap32(value)

enum { TC_ACT_UNSPEC = -1, TC_ACT_SHOT = 2 };
enum { ETH_P_IP = 0x0800, ETH_P_ARP = 0x0806, ETH_P_8021Q = 0x8100, ETH_P_IPV6 = 0x86dd, ETH_P_8021AD = 0x88a8 };
enum {
    IPPROTO_HOPOPTS = 0,
    IPPROTO_ICMP = 1,
    IPPROTO_IGMP = 2,
    IPPROTO_IPIP = 4,
    IPPROTO_TCP = 6,
    IPPROTO_UDP = 17,
    IPPROTO_IPV6 = 41,
    IPPROTO_ROUTING = 43,
    IPPROTO_FRAGMENT = 44,
    IPPROTO_GRE = 47,
    IPPROTO_ESP = 50,
    IPPROTO_ICMPV6 = 58,
    IPPROTO_NONE = 59,
    IPPROTO_DSTOPTS = 60,
    IPPROTO_VRRP = 112,
    IPPROTO_SCTP = 132,
};

enum {
    BPF_MAP_TYPE_HASH = 1,
    BPF_MAP_TYPE_ARRAY = 2,
    BPF_MAP_TYPE_LRU_HASH = 9,
    BPF_MAP_TYPE_LPM_TRIE = 11,
    BPF_MAP_TYPE_HASH_OF_MAPS = 13,
};
enum { BPF_ANY = 0, BPF_F_NO_PREALLOC = 1 };

// Describes a map to the loader, which reads each number from the length of an array type.
#define MAP_FIELDS(kind, capacity, key, value, flags) \
    int (*type)[BPF_MAP_TYPE_##kind]; \
    int (*max_entries)[capacity]; \
    int (*key_size)[sizeof(key)]; \
    int (*value_size)[sizeof(value)]; \
    int (*map_flags)[flags]

// The program's view of a frame. The verifier turns each access into one to `struct sk_buff`.
struct __sk_buff {
    u32 len;
    u32 pkt_type;
    u32 mark;
    u32 queue_mapping;
    u32 protocol;
    u32 vlan_present;
    u32 unused_before_priority[2];
    u32 priority;
    u32 ingress_ifindex;
    u32 ifindex;
    u32 unused_before_tc_classid[7];
    u32 tc_classid;
    u32 data;
    u32 data_end;
    u32 unused_before_gso_size[23];
    u32 gso_size;
};
_Static_assert(__builtin_offsetof(struct __sk_buff, data) == 76, "see linux/bpf.h");
_Static_assert(__builtin_offsetof(struct __sk_buff, gso_size) == 176, "see linux/bpf.h");

// See bpf-helpers(7).
static void *(*const bpf_map_lookup_elem)(void *map, const void *key) = (void *)1;
static long (*const bpf_map_update_elem)(void *map, const void *key, const void *value, u64 flags) = (void *)2;
static long (*const bpf_map_delete_elem)(void *map, const void *key) = (void *)3;
static u64 (*const bpf_ktime_get_ns)(void) = (void *)5;
static long (*const bpf_redirect)(u32 ifindex, u64 flags) = (void *)23;
static long (*const bpf_skb_load_bytes)(const struct __sk_buff *skb, u32 offset, void *to, u32 length) = (void *)26;
static long (*const bpf_skb_pull_data)(struct __sk_buff *skb, u32 length) = (void *)39;
static long (*const bpf_probe_read_kernel)(void *to, u32 length, const void *from) = (void *)113;
