//! The policy table for the host's egress bridge.
//!
//! The bridge's ports are isolated from each other, so every packet passes the host's IP stack, and the egress rules
//! have already checked its source address. Addresses therefore identify containers, and the table need not be in the
//! bridge family, which would slow down the host's other bridges.
//!
//! The rules overwrite the mark and the priority, so they run where other software cannot depend on those: right after
//! a packet has left its container, and right before it enters one. The kernel clears both between namespaces.

use super::{
    TABLE,
    rules::{
        DROP_EGRESS, DROP_INGRESS, Layout, RELATED, Rule, Side, address, decide, has_state, is_multicast,
        is_tracked_reply, protocol, with_verdict,
    },
    sets::{self, GUARDED},
};
use crate::rtnl::{
    nft::{Chain, Family, Hook, Table},
    nft_rule::{
        Comparison::{Equal, NotEqual},
        Meta, Verdict, compare, destination_address_type, goto, interface, jump, lookup, mask, verdict,
    },
};
use std::net::Ipv6Addr;

pub(super) const LAYOUT: Layout = Layout { family: Family::Inet, subjects: &[0, 1], has_nat: true, reply_mark: 0 };

/// The priority that directly follows NF_IP_PRI_CONNTRACK.
pub(super) const AFTER_TRACKING: i32 = -199;
/// A priority after NF_IP_PRI_NAT_SRC (100), whose rules often match marks.
pub(super) const AFTER_NAT: i32 = 250;

/// The names of the chains for each [`Side`].
const BRIDGE: [&str; 2] = ["from_bridge", "to_bridge"];
const CONTROL: [&str; 2] = ["control_from_bridge", "control_to_bridge"];
const GUARD: [&str; 2] = ["from_guarded", "to_guarded"];

pub(super) fn table() -> Table {
    let mut chains = LAYOUT.chains();
    for (side, name, hook, priority, device) in [
        (Side::FromContainer, "sent", Hook::Prerouting, AFTER_TRACKING, Meta::Device),
        (Side::ToContainer, "delivered", Hook::Postrouting, AFTER_NAT, Meta::OutputDevice),
    ] {
        let entry = [&interface(device, plan::overlay::GATEWAY_BRIDGE)[..], &[goto(BRIDGE[side as usize])]].concat();
        chains.extend([
            Chain::regular(CONTROL[side as usize], control(side)),
            Chain::regular(GUARD[side as usize], guard(side)),
            Chain::regular(BRIDGE[side as usize], select(side)),
            Chain { name, hook, priority, rules: vec![entry] },
        ]);
    }
    Table { family: LAYOUT.family, name: TABLE.into(), sets: sets::definitions(LAYOUT.subjects), chains }
}

/// Builds the rules that find the packets of guarded containers, and drop those that could belong to any container.
fn select(side: Side) -> Vec<Rule> {
    let mut rules = with_verdict(vec![protocol(2), protocol(58)], &jump(CONTROL[side as usize]));
    for family in [0, 1] {
        let guard = vec![lookup(GUARDED[family], 0, true), goto(GUARD[side as usize])];
        rules.push([LAYOUT.subject(side, family), guard].concat());
    }
    let first_segment = |bits| Ipv6Addr::new(bits, 0, 0, 0, 0, 0, 0, 0).octets();
    let link_local = vec![mask(0, &first_segment(0xffc0)), compare(0, Equal, &first_segment(0xfe80))];
    let mut anonymous = vec![[LAYOUT.subject(side, 1), link_local].concat()];
    if side == Side::FromContainer {
        anonymous.push([LAYOUT.is_family(1), vec![address(1, true), compare(0, Equal, &[0; 16])]].concat());
        return [rules, with_verdict(anonymous, &goto(DROP_EGRESS))].concat();
    }
    anonymous.extend([0, 1].map(|family| [LAYOUT.is_family(family), is_multicast(family)].concat()));
    let is_broadcast = compare(0, Equal, &u32::from(libc::RTN_BROADCAST).to_ne_bytes());
    anonymous.push(vec![destination_address_type(0), is_broadcast]);
    [rules, with_verdict(anonymous, &goto(DROP_INGRESS))].concat()
}

/// Builds the rules that accept neighbor discovery and group management.
fn control(side: Side) -> Vec<Rule> {
    let mut discovery = LAYOUT.neighbor_discovery();
    if side == Side::FromContainer {
        // The host would forward a neighbor discovery message to any address.
        let stays_here =
            [destination_address_type(0), compare(0, NotEqual, &u32::from(libc::RTN_UNICAST).to_ne_bytes())];
        discovery.iter_mut().for_each(|rule| rule.extend(stays_here.clone()));
    }
    with_verdict([LAYOUT.group_management(), discovery].concat(), &verdict(Verdict::Accept))
}

pub(super) fn guard(side: Side) -> Vec<Rule> {
    vec![
        [has_state(RELATED), vec![verdict(Verdict::Accept)]].concat(),
        [is_tracked_reply(), vec![decide(side, true)]].concat(),
        vec![decide(side, false)],
    ]
}
