//! The tables that enforce policies on `docker_gwbridge`, through which Docker's overlay containers reach the outside.
//!
//! As on the egress bridge, addresses identify containers. Docker does not check them, so a bridge table ties each
//! guarded port to its addresses, and keeps it apart from the other ports.
//!
//! Docker creates a port after its last call to the plugin, and can replace it at any time. The bridge is
//! therefore *held*: only known ports pass. Not every kernel has `meta ibrname`, so the bridge table knows the port,
//! the inet table knows the bridge, and a mark connects the two. The kernel clears the marks that containers set.
//!
//! Ports are identified by name, because `nft` could not load a saved ruleset with the index of a deleted interface.

use super::{
    TABLE,
    egress::{AFTER_NAT, AFTER_TRACKING, LAYOUT, guard},
    rules::{Layout, Rule, Side, assign, has, with_verdict},
    sets::{self, GUARDED, GUARDED_PORTS, HELD_BRIDGES, KNOWN_PORTS, PORT_ADDRESSES, PORT_MACS},
};
use crate::rtnl::{
    nft::{Chain, Family, Hook, Table},
    nft_rule::{
        Base,
        Comparison::{Equal, NotEqual},
        Meta, Verdict, compare, counter, destination_address_type, goto, interface, load, lookup, meta, verdict,
    },
    nft_set::{Field, Set},
};
use plan::firewall::DOCKER_BRIDGE;

const PORTS_TABLE: &str = "trunkline-docker-ports";
const FRAMES: Layout = Layout { family: Family::Bridge, subjects: &[], has_nat: false, reply_mark: 0 };

/// The names of the chains for each [`Side`].
const GUARD: [&str; 2] = ["from_guarded", "to_guarded"];

/// The mark of a packet between the two tables that hold the bridge.
const CHECKED: u32 = u32::from_be_bytes(*b"trnk");
/// A priority before NF_BR_PRI_BRNF (0) in the bridge family, and before connection tracking in the inet family.
const EARLY: i32 = -350;

/// Builds the table that decides about the packets of guarded addresses.
pub(super) fn policy_table() -> Table {
    let mut chains = LAYOUT.chains();
    for (side, name, hook, priority, device) in [
        (Side::FromContainer, "sent", Hook::Prerouting, AFTER_TRACKING, Meta::Device),
        (Side::ToContainer, "delivered", Hook::Postrouting, AFTER_NAT, Meta::OutputDevice),
    ] {
        let on_bridge = interface(device, DOCKER_BRIDGE).to_vec();
        let is_guarded =
            |family| [on_bridge.clone(), LAYOUT.subject(side, family), vec![lookup(GUARDED[family], 0, true)]].concat();
        let discovery =
            LAYOUT.neighbor_discovery().into_iter().map(|rule| [is_guarded(1), rule, is_on_link(side)].concat());
        let mut rules = with_verdict(discovery.collect(), &verdict(Verdict::Accept));
        rules.extend(with_verdict(vec![is_guarded(0), is_guarded(1)], &goto(GUARD[side as usize])));
        // Clearing the mark tells the bridge table that the policy has seen the packet.
        let guard = [vec![assign(Meta::Mark, 0)], guard(side)].concat();
        chains.extend([Chain::regular(GUARD[side as usize], guard), Chain { name, hook, priority, rules }]);
    }
    Table { family: LAYOUT.family, name: format!("{TABLE}-docker"), sets: sets::definitions(LAYOUT.subjects), chains }
}

/// Builds the expressions that exclude a neighbor discovery message that the host would forward.
fn is_on_link(side: Side) -> Rule {
    match side {
        Side::FromContainer => {
            vec![destination_address_type(0), compare(0, NotEqual, &u32::from(libc::RTN_UNICAST).to_ne_bytes())]
        }
        // Forwarding would have lowered the hop limit.
        Side::ToContainer => Vec::new(),
    }
}

/// Builds the tables that restrict the ports.
pub(super) fn port_tables() -> Vec<Table> {
    let is_in = |key, set| vec![meta(key, 0), lookup(set, 0, true)];
    let drop = |condition: Rule| [condition, vec![counter(), verdict(Verdict::Drop)]].concat();
    let guard = |key, side: Side| [is_in(key, GUARDED_PORTS), vec![goto(GUARD[side as usize])]].concat();
    let uncheck = [has(Meta::Mark, CHECKED), assign(Meta::Mark, 0)].concat();
    let chain = |name, hook, priority, rules| Chain { name, hook, priority, rules };

    let check = [is_in(Meta::Device, KNOWN_PORTS), assign(Meta::Mark, CHECKED)].concat();
    let is_unknown = vec![meta(Meta::OutputDevice, 0), lookup(KNOWN_PORTS, 0, false)];
    let delivered = vec![
        drop([has(Meta::Mark, CHECKED), is_unknown].concat()),
        guard(Meta::OutputDevice, Side::ToContainer),
        uncheck.clone(),
    ];
    let forwarded = [Meta::Device, Meta::OutputDevice].map(|key| drop(is_in(key, GUARDED_PORTS)));
    let bridge = Table {
        family: Family::Bridge,
        name: PORTS_TABLE.into(),
        sets: vec![
            Set::new(KNOWN_PORTS, &[Field::Name]),
            Set::new(GUARDED_PORTS, &[Field::Name]),
            Set::new(PORT_MACS, &[Field::Name, Field::Mac]),
            Set::new(PORT_ADDRESSES[0], &[Field::Name, Field::Ipv4]),
            Set::new(PORT_ADDRESSES[1], &[Field::Name, Field::Ipv6]),
        ],
        chains: vec![
            Chain::regular(GUARD[Side::FromContainer as usize], own_frames(Side::FromContainer)),
            Chain::regular(GUARD[Side::ToContainer as usize], own_frames(Side::ToContainer)),
            chain("sent", Hook::Prerouting, EARLY, vec![check, guard(Meta::Device, Side::FromContainer)]),
            chain("forwarded", Hook::Forward, EARLY, forwarded.into()),
            chain("delivered", Hook::Output, EARLY, delivered),
        ],
    };

    let is_unchecked = vec![meta(Meta::Mark, 0), compare(0, NotEqual, &CHECKED.to_ne_bytes())];
    let sent = vec![drop([is_in(Meta::Device, HELD_BRIDGES), is_unchecked].concat()), uncheck];
    let delivered = vec![[is_in(Meta::OutputDevice, HELD_BRIDGES), assign(Meta::Mark, CHECKED)].concat()];
    let inet = Table {
        family: Family::Inet,
        name: PORTS_TABLE.into(),
        sets: vec![Set::new(HELD_BRIDGES, &[Field::Name])],
        chains: vec![
            chain("sent", Hook::Prerouting, EARLY, sent),
            chain("delivered", Hook::Postrouting, AFTER_NAT - 1, delivered),
        ],
    };
    vec![bridge, inet]
}

/// Builds the rules that limit a guarded port to its own addresses and to address resolution.
fn own_frames(side: Side) -> Vec<Rule> {
    let is_sent = side == Side::FromContainer;
    // Reading the frame's EtherType also reveals a VLAN tag that the kernel has moved to the metadata.
    let is_type = |kind: u16| vec![load(Base::LinkLayer, 12, 2, 0), compare(0, Equal, &kind.to_be_bytes())];
    let is_own = |family: usize| {
        let (offset, length) = [(12, 4), (8, 16)][family];
        let port = meta(if is_sent { Meta::Device } else { Meta::OutputDevice }, 0);
        let own = load(Base::Network, if is_sent { offset } else { offset + length }, length, 4);
        // A packet that was routed before its destination was guarded may have waited for ARP until now.
        let is_examined = if is_sent { Vec::new() } else { has(Meta::Mark, 0) };
        let is_listed = vec![port, own, lookup(PORT_ADDRESSES[family], 0, true)];
        [is_examined, is_type([0x0800, 0x86dd][family]), is_listed].concat()
    };
    // The host does not forward packets from link-local addresses.
    let is_link_local = vec![load(Base::Network, 8, 2, 0), compare(0, Equal, &[0xfe, 0x80])];
    let control = [FRAMES.neighbor_discovery(), FRAMES.listener_discovery()]
        .concat()
        .into_iter()
        .map(|rule| [is_type(0x86dd), rule, if is_sent { is_link_local.clone() } else { Vec::new() }].concat());
    let (mut arp, mut rules) = (is_type(0x0806), Vec::new());
    if is_sent {
        // Another container's MAC or IP address would divert its traffic.
        let is_foreign = vec![meta(Meta::Device, 0), load(Base::LinkLayer, 6, 6, 4), lookup(PORT_MACS, 0, false)];
        rules.push([is_foreign, vec![counter(), verdict(Verdict::Drop)]].concat());
        arp.extend([meta(Meta::Device, 0), load(Base::Network, 14, 4, 4), lookup(PORT_ADDRESSES[0], 0, true)]);
    }
    let allowed = [is_own(0), is_own(1), arp].into_iter().chain(control).collect();
    [rules, with_verdict(allowed, &verdict(Verdict::Accept)), vec![vec![counter(), verdict(Verdict::Drop)]]].concat()
}
