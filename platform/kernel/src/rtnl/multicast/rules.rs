//! The nftables rules that govern IGMP and MLD on an overlay, and that keep multicast independent of the daemon.
//!
//! Only the daemon can add a new member to the MDB. The rules therefore put each group that a remote endpoint joins
//! into a set, and send the groups in that set to the broadcast MAC address. The VXLAN device does not look such frames
//! up in its MDB (`vxlan_mdb_entry_skb_get`), and receivers accept them all the same. The daemon empties the set once
//! it has updated the MDB. The unspecified address in the set stands for all groups.

use crate::rtnl::{
    nft::{self, Chain, Change, Family, Hook, MessageType, Table},
    nft_rule::{
        Base,
        Comparison::{Equal, Less, NotEqual},
        Expression, Meta, Verdict, add_to_set, compare, load, lookup, mask, meta, overwrite, verdict,
    },
    nft_set::{Field, Set},
    socket::NetlinkError,
};
use model::view::MulticastMode;
use packet::ethertype;
use plan::overlay::VXLAN;
use std::net::IpAddr;

const TABLE: &str = "trunkline-multicast";

/// Just after the anti-spoofing rules.
const PRIORITY: i32 = -190;

/// The number of link-local groups in a report up to which the report is kept on its host.
const MAX_LOCAL_RECORDS: u8 = 6;

/// The differences between IGMP and MLD.
struct Protocol {
    ether_type: u16,
    /// The IP protocol number.
    number: u8,
    /// The set of the groups that bypass the MDB, and its key.
    bypass: (&'static str, &'static [Field]),
    /// The length of an address in bytes.
    length: u32,
    /// The offset of the destination address in the IP header.
    destination: u32,
    /// The first bytes of a link-local group's address.
    link_local: &'static [u8],
    /// The message type of queries.
    query: u8,
    /// The message type of IGMPv3 and MLDv2 reports. From offset 8, they have one record per group: a type, the length
    /// of auxiliary data, the number of sources (2 bytes) and the group.
    report: u8,
    /// The message types of older reports, which are sent to their only group.
    old_reports: &'static [u8],
}

const IGMP: Protocol = Protocol {
    ether_type: ethertype::IPV4,
    number: 2,
    bypass: ("bypass4", &[Field::Ipv4]),
    length: 4,
    destination: 16,
    link_local: &[224, 0, 0],
    query: 0x11,
    report: 0x22,
    old_reports: &[0x12, 0x16],
};

const MLD: Protocol = Protocol {
    ether_type: ethertype::IPV6,
    number: 58,
    bypass: ("bypass6", &[Field::Ipv6]),
    length: 16,
    destination: 24,
    link_local: &[0xff, 0x02],
    query: 130,
    report: 143,
    old_reports: &[131],
};

type Rule = Vec<Expression>;

/// Installs the rules for `mode` in the calling thread's namespace, and returns whether they differed.
pub(super) fn install(mode: Option<MulticastMode>) -> Result<bool, NetlinkError> {
    let table = table(mode);
    if table.is_installed()? {
        return Ok(false);
    }
    table.replace(all_groups()).map(|()| true)
}

pub(super) fn bypass_all() -> Result<(), NetlinkError> {
    nft::commit(Family::Bridge, &all_groups())
}

/// Empties the sets, and returns whether they had elements.
pub(super) fn bypass_none() -> Result<bool, NetlinkError> {
    let (table, mut changes) = (table(None), Vec::new());
    for (set, _) in [IGMP.bypass, MLD.bypass] {
        // Reading is much cheaper than a transaction.
        if !table.installed_keys(set)?.is_empty() {
            changes.push(table.flush(set));
        }
    }
    nft::commit(Family::Bridge, &changes).map(|()| !changes.is_empty())
}

/// Returns whether one of `groups` is in its set. A host that always floods may have no sets.
pub(super) fn bypasses_any(groups: [IpAddr; 2]) -> bool {
    groups.into_iter().any(|group| {
        let (protocol, key) = match group {
            IpAddr::V4(group) => (IGMP, group.octets().to_vec()),
            IpAddr::V6(group) => (MLD, group.octets().to_vec()),
        };
        table(None).installed_keys(protocol.bypass.0).is_ok_and(|keys| keys.contains(&key))
    })
}

fn all_groups() -> Vec<Change> {
    let add = |p: &Protocol| nft::set_elements(MessageType::NewElement, TABLE, p.bypass.0, &[p.zeros()]);
    [add(&IGMP), add(&MLD)].concat()
}

/// Builds the table for `mode`. For `None`, it has no rules.
pub(super) fn table(mode: Option<MulticastMode>) -> Table {
    let uses_mdb = mode == Some(MulticastMode::Mdb);
    let chain = |name, hook, first: Vec<Rule>, rules: fn(&Protocol, bool) -> Vec<Rule>| {
        let rules = [first, rules(&IGMP, uses_mdb), rules(&MLD, uses_mdb)].concat();
        Chain { name, hook, priority: PRIORITY, rules: if mode.is_some() { rules } else { Vec::new() } }
    };
    // These rules come first, so that unicast traffic passes few others.
    let other_protocol =
        [meta(Meta::Transport, 0), compare(0, NotEqual, &[IGMP.number]), compare(0, NotEqual, &[MLD.number])];
    let unicast = [load(Base::LinkLayer, 0, 1, 0), mask(0, &[1]), compare(0, Equal, &[0])];
    let to_local_port = not_vxlan(Meta::OutputDevice);
    let skip = |condition: &[Expression]| rule(&[condition], Verdict::Accept);
    Table {
        family: Family::Bridge,
        name: TABLE.into(),
        sets: [IGMP.bypass, MLD.bypass].map(|(name, fields)| Set::new(name, fields)).into(),
        chains: vec![
            chain("prerouting", Hook::Prerouting, vec![skip(&other_protocol)], incoming),
            chain("output", Hook::Output, Vec::new(), from_bridge),
            chain("postrouting", Hook::Postrouting, vec![skip(&unicast), skip(&to_local_port)], outgoing),
        ],
    }
}

/// Builds the rules for frames that enter the bridge. The daemon's packet socket has already seen them.
fn incoming(protocol: &Protocol, uses_mdb: bool) -> Vec<Rule> {
    // Every member on every host would answer a container's query, and the container could silence the real querier.
    let mut rules = vec![
        rule(&[&protocol.message(protocol.query), &not_vxlan(Meta::Device)], Verdict::Drop),
        rule(&[&not_vxlan(Meta::Device)[..], &protocol.family()], Verdict::Accept),
    ];
    // Reports end here, because they would make older members suppress their own (RFC 2236 section 3).
    let (report, bypass) = (protocol.message(protocol.report), [add_to_set(protocol.bypass.0, 0)]);
    if uses_mdb {
        let is_response = [load(Base::Transport, 8, 1, 0), compare(0, Less, &[3])];
        let (has_one_group, is_leave) =
            (equals(Base::Transport, 6, &[0, 1]), equals(Base::Transport, 8, &[3, 0, 0, 0]));
        let group = [load(Base::Transport, 12, protocol.length, 0)];
        rules.extend([
            rule(&[&report, &is_response], Verdict::Drop),
            rule(&[&report, &has_one_group, &is_leave], Verdict::Drop),
            rule(&[&report, &has_one_group, &group, &bypass], Verdict::Drop),
            // A rule cannot loop over several records.
            rule(&[&report, &protocol.load_unspecified(), &bypass], Verdict::Drop),
        ]);
        let old = |kind: &u8| rule(&[&protocol.message(*kind), &protocol.load_destination(), &bypass], Verdict::Drop);
        rules.extend(protocol.old_reports.iter().map(old));
    }
    let kinds = protocol.old_reports.iter().chain([&protocol.report]);
    rules.extend(kinds.map(|kind| rule(&[&protocol.message(*kind)], Verdict::Drop)));
    rules
}

/// Builds the rule that drops the bridge's own reports, because it has the same MAC address on every host.
fn from_bridge(protocol: &Protocol, _uses_mdb: bool) -> Vec<Rule> {
    vec![rule(&[&protocol.message(protocol.report)], Verdict::Drop)]
}

/// Builds the rules for multicast frames on their way to other hosts.
fn outgoing(protocol: &Protocol, uses_mdb: bool) -> Vec<Rule> {
    // Link-local groups are flooded anyway, and every IPv6 address has one. Their reports stay on the host, so that
    // idle containers cost other hosts nothing.
    let local_report = |count: u8| {
        let record = [&[0; 3], protocol.link_local].concat();
        let is_local = |index| equals(Base::Transport, 9 + index * (4 + protocol.length), &record);
        let records: Vec<Expression> = (0..u32::from(count)).flat_map(is_local).collect();
        rule(&[&protocol.message(protocol.report), &equals(Base::Transport, 6, &[0, count]), &records], Verdict::Drop)
    };
    let mut rules: Vec<Rule> = (1..=MAX_LOCAL_RECORDS).map(local_report).collect();
    if uses_mdb {
        let (family, flood) = (protocol.family(), overwrite(Base::LinkLayer, 0, &[0xff; 6]));
        let is_local = equals(Base::Network, protocol.destination, protocol.link_local);
        let bypasses = [lookup(protocol.bypass.0, 0, true)];
        rules.extend([
            rule(&[&family, &is_local], Verdict::Accept),
            rule(&[&family, &protocol.load_destination(), &bypasses, &flood], Verdict::Accept),
            rule(&[&family, &protocol.load_unspecified(), &bypasses, &flood], Verdict::Accept),
        ]);
        // The MDB would send these only to the hosts that already have members.
        rules
            .extend(protocol.old_reports.iter().map(|kind| rule(&[&protocol.message(*kind), &flood], Verdict::Accept)));
    }
    rules
}

impl Protocol {
    fn family(&self) -> [Expression; 2] {
        [meta(Meta::Protocol, 0), compare(0, Equal, &self.ether_type.to_be_bytes())]
    }

    fn message(&self, kind: u8) -> Vec<Expression> {
        let number = [meta(Meta::Transport, 0), compare(0, Equal, &[self.number])];
        [self.family(), number, equals(Base::Transport, 0, &[kind])].concat()
    }

    fn load_destination(&self) -> [Expression; 1] {
        [load(Base::Network, self.destination, self.length, 0)]
    }

    /// Loads the unspecified address in a way that nft(8) can print.
    fn load_unspecified(&self) -> [Expression; 2] {
        [load(Base::Network, self.destination, self.length, 0), mask(0, &self.zeros())]
    }

    fn zeros(&self) -> Vec<u8> {
        vec![0; self.length as usize]
    }
}

fn rule(parts: &[&[Expression]], then: Verdict) -> Rule {
    [parts.concat(), vec![verdict(then)]].concat()
}

fn equals(base: Base, offset: u32, bytes: &[u8]) -> [Expression; 2] {
    [load(base, offset, bytes.len() as u32, 0), compare(0, Equal, bytes)]
}

fn not_vxlan(key: Meta) -> [Expression; 2] {
    let mut name = VXLAN.as_bytes().to_vec();
    name.resize(libc::IFNAMSIZ, 0);
    [meta(key, 0), compare(0, NotEqual, &name)]
}
