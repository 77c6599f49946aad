//! Installs the filters of a [`Concealment`]. DHCP clients send through packet sockets, which nftables cannot filter
//! before Linux 5.16.

use std::sync::atomic::{AtomicBool, Ordering};

use libc::{
    BPF_ABS, BPF_B, BPF_H, BPF_IMM, BPF_IND, BPF_JA, BPF_JEQ, BPF_JMP, BPF_JSET, BPF_LD, BPF_LDX, BPF_MSH, BPF_RET,
    BPF_W,
};
use netlink_packet_core::{NLM_F_CREATE, NLM_F_REPLACE};
use plan::Concealment;
use plan::shaping::Hook;

use super::socket::{NetlinkError, Socket};
use super::{shaping, tc};
use crate::LinkRef;

/// Lower than the priorities of bandwidth limits, so that these filters run first.
const PRIORITY: u16 = 0x746b;
const ROUTER_SOLICITATION: u32 = 133;
const ROUTER_ADVERTISEMENT: u32 = 134;

/// Adds the filters. The link works without them, so a kernel that lacks the modules causes only one warning.
pub(super) fn add_filters(socket: &mut Socket, link: &LinkRef, concealment: Concealment) {
    static HAS_WARNED: AtomicBool = AtomicBool::new(false);

    if let Err(error) = try_add_filters(socket, link.index, concealment)
        && !HAS_WARNED.swap(true, Ordering::Relaxed)
    {
        let error = shaping::creation_error(error, "filter add bpf", "sch_ingress cls_bpf");
        tracing::warn!(interface = link.name, %error, "failed to block the host's DHCP clients on the interface");
    }
}

fn try_add_filters(socket: &mut Socket, link: u32, concealment: Concealment) -> Result<(), NetlinkError> {
    socket.request(tc::put_hooks(link), NLM_F_CREATE)?;
    let hooks: &[Hook] = if concealment == Concealment::Endpoint { &[Hook::Transmit] } else { &Hook::BOTH };
    for &hook in hooks {
        socket.request(
            tc::put_program(link, hook, PRIORITY, &program(hook, concealment)),
            NLM_F_CREATE | NLM_F_REPLACE,
        )?;
    }
    Ok(())
}

/// Returns the first word of a UDP header.
fn ports(source: u32, destination: u32) -> u32 {
    (source << 16) | destination
}

fn program(hook: Hook, concealment: Concealment) -> Vec<u8> {
    let (discovery, dhcp4, dhcp6) = match hook {
        Hook::Transmit => (ROUTER_SOLICITATION, ports(68, 67), ports(546, 547)),
        Hook::Receive => (ROUTER_ADVERTISEMENT, ports(67, 68), ports(547, 546)),
    };
    let group_bit = u32::from(hook == Hook::Transmit && concealment != Concealment::Overlay);
    // On an endpoint, drop only DHCP that has the group bit. Unicast may be for a published port.
    let (after_dhcp4, after_dhcp6) = match concealment {
        Concealment::Endpoint => ([1, 0], [0, 2]),
        Concealment::Lan | Concealment::Overlay => ([4, 0], [3, 0]),
    };

    tc::assemble(&[
        (BPF_LD | BPF_H | BPF_ABS, [0, 0], 12),
        // IPv4: pass later fragments, and load the header's length and the protocol.
        (BPF_JMP | BPF_JEQ, [0, 5], libc::ETH_P_IP as u32),
        (BPF_LD | BPF_H | BPF_ABS, [0, 0], 20),
        (BPF_JMP | BPF_JSET, [15, 0], 0x1fff),
        (BPF_LDX | BPF_B | BPF_MSH, [0, 0], 14),
        (BPF_LD | BPF_B | BPF_ABS, [0, 0], 23),
        (BPF_JMP | BPF_JA, [0, 0], 6),
        // IPv6: load the same, and drop router discovery.
        (BPF_JMP | BPF_JEQ, [0, 11], libc::ETH_P_IPV6 as u32),
        (BPF_LDX | BPF_IMM, [0, 0], 40),
        (BPF_LD | BPF_B | BPF_ABS, [0, 0], 20),
        (BPF_JMP | BPF_JEQ, [0, 2], libc::IPPROTO_ICMPV6 as u32),
        (BPF_LD | BPF_B | BPF_IND, [0, 0], 14),
        (BPF_JMP | BPF_JEQ, [7, 6], discovery),
        // UDP: drop DHCP, and frames whose destination has the group bit.
        (BPF_JMP | BPF_JEQ, [0, 5], libc::IPPROTO_UDP as u32),
        (BPF_LD | BPF_W | BPF_IND, [0, 0], 14),
        (BPF_JMP | BPF_JEQ, after_dhcp4, dhcp4),
        (BPF_JMP | BPF_JEQ, after_dhcp6, dhcp6),
        (BPF_LD | BPF_B | BPF_ABS, [0, 0], 0),
        (BPF_JMP | BPF_JSET, [1, 0], group_bit),
        (BPF_RET, [0, 0], tc::TC_ACT_UNSPEC),
        // Unlike `TC_ACT_SHOT`, this gives the sender no error to log.
        (BPF_RET, [0, 0], tc::TC_ACT_STOLEN),
    ])
}
