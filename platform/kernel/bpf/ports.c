// SPDX-License-Identifier: Apache-2.0 OR GPL-2.0-only
// The filter on the bridge port of each container. `cargo xtask bpf` compiles it into ports.o.

#include "offloads.h"
#include "packet.h"

// The loader sets this to `plan::port_filter::MARK`.
const volatile u32 checked_mark = 0;

// Runs for each frame that a container sends, before the bridge and nftables see it.
SECTION("classifier") int from_port(struct __sk_buff *skb) {
    struct packet packet;
    if (!parse(skb, &packet) || !offloads_are_safe(skb, &packet)) {
        return TC_ACT_SHOT;
    }

    // A frame from the container's own ifb device skips all tc filters, so nftables drops those without the mark.
    skb->mark = checked_mark;
    // The filter of a bandwidth limit may follow.
    return TC_ACT_UNSPEC;
}

// The kernel lets a program read its memory only under this license.
SECTION("license") char program_license[] = "GPL";
