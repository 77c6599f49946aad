//! The tables for the [exposed](crate::exposed) addresses: one in their namespace, and one on the host.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use model::{FindingCode, Forward, MacAddr, PortProtocol};

use super::element::Field;
use super::{Element, InterfaceName, Table, Text};
use crate::Neighbor;
use crate::exposed::{INNER_MAC, MARK, TAG, reply_mark};

const NAME: &str = "trunkline-expose";

/// The comment of the rule that drops a client whose replies the host would not send to the LAN.
pub const IMPOSTOR_COMMENT: &str = "the host routes this client elsewhere";
/// The comment of the rule that drops the [isolated](Siblings::isolated) containers.
pub const ISOLATED_COMMENT: &str = "no host access on this network";

/// The conntrack zone of the requests that come from the namespace.
const LAN_ZONE: u16 = 0x746c;
/// The bit that the zones of the host's own translations have.
const LOCAL_ZONES: u16 = 0x8000;

const NAT: &str = "${if_same} ip daddr ${address} ${protocol} dport ${ports} dnat ip to ${host}
                   ${if_other} ip daddr ${address} ${protocol} dport ${ports} dnat ip to ${host}:${host_port}";

const SET_MARK: &str = "ip daddr ${address} ct mark set ${value}";

const REQUEST: &str = r"
    ip daddr ${address} ${protocol} dport ${ports} ct original zone set ${zone} ip daddr set ${host} \
        ${set_port} goto rewritten";

const REPLY: &str = "ct original zone ${zone} meta l4proto ${protocol} ip saddr set ${address} ${set_port} accept";

/// The IPv4 addresses of the host's containers that share the parent and the subnet of the exposed addresses. The
/// kernel keeps them from the parent's own address, so they must not count as devices on the LAN.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Siblings {
    /// Those that reach the host through the host-access interface of the exposed addresses' network.
    pub admitted: BTreeSet<Neighbor>,
    /// All others.
    pub isolated: BTreeSet<IpAddr>,
}

/// The inputs to both tables.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ExposedRules {
    /// The open ports, each with its exposed address.
    pub forwards: Vec<(Ipv4Addr, Forward)>,
    /// The MAC addresses of the exposed endpoints.
    pub macs: Vec<MacAddr>,
    /// The host's containers on the same parent.
    pub siblings: Siblings,
    /// The host's IPv4 addresses on the parent, starting with the one in the old URLs. While that one is missing,
    /// these are the last known addresses.
    pub host_addresses: Vec<IpAddr>,
    /// The interfaces through which the host reaches the LAN.
    pub lan_links: Vec<InterfaceName>,
    /// The parent, unless the host must translate the frames that it bridges there.
    pub skipped_parent: Option<InterfaceName>,
    /// Whether rules may change packet headers.
    pub can_rewrite: bool,
}

impl ExposedRules {
    /// Returns the host's socket to which a request for `asked` leads, unless that port is closed.
    pub fn target(&self, protocol: PortProtocol, asked: SocketAddr) -> Option<SocketAddr> {
        let (_, forward) = self.forwards.iter().find(|(address, forward)| {
            *address == asked.ip() && forward.protocol == protocol && forward.ports().contains(&asked.port())
        })?;
        Some(SocketAddr::new(self.host_of(forward)?, forward.host_port.checked_add(asked.port() - forward.port)?))
    }

    /// Returns `None` for an address that the host has replaced, which may now be another machine's.
    fn host_of(&self, forward: &Forward) -> Option<IpAddr> {
        self.host_addresses.iter().copied().find(|own| forward.host_address.is_none_or(|named| named == *own))
    }

    fn fill(&self, template: Text, (address, forward): &(Ipv4Addr, Forward)) -> Text {
        template
            .when("if_same", forward.port == forward.host_port)
            .when("if_other", forward.port != forward.host_port)
            .with("address", IpAddr::V4(*address))
            .with("protocol", forward.protocol)
            .with("ports", forward.ports())
            .with("host", self.host_of(forward))
            .with("host_port", forward.host_port)
    }

    fn translations(&self) -> Text {
        self.forwards.iter().map(|forward| self.fill(Text::new(NAT), forward)).collect()
    }
}

/// Builds the namespace's table.
pub fn inner(rules: &ExposedRules) -> Table {
    let addresses: BTreeSet<Ipv4Addr> = rules.forwards.iter().map(|(address, _)| *address).collect();
    let mark = |address| Text::new(SET_MARK).with("address", IpAddr::V4(address)).with("value", reply_mark(address));
    let text = Text::new(include_str!("exposed.nft"))
        .with("marks", Text::from_iter(addresses.into_iter().map(mark)))
        .with("tag", TAG.0)
        .with("isolated_comment", ISOLATED_COMMENT)
        .with("mark", MARK)
        .with("host_addresses", rules.host_addresses.clone())
        .with("translations", rules.translations());

    let mut table = Table::new(Text::new(NAME), FindingCode::ConfigurationDrift, text);
    for sibling in &rules.siblings.admitted {
        table.elements.insert(Element::new("siblings", [Field::Mac(sibling.mac), Field::Address(sibling.address)]));
    }
    for address in &rules.siblings.isolated {
        table.elements.insert(Element::new("isolated", [Field::Address(*address)]));
    }
    table
}

/// Builds the host's table.
pub fn host(rules: &ExposedRules) -> Table {
    let local = if rules.can_rewrite {
        rewriting(rules)
    } else {
        Text::new(include_str!("exposed_local_nat.nft")).with("translations", rules.translations())
    };
    let text = Text::from_iter([Text::new(include_str!("exposed_host.nft")), local])
        .with("lan_zone", LAN_ZONE)
        .with("impostor_comment", IMPOSTOR_COMMENT)
        .with("host_addresses", rules.host_addresses.clone())
        .with("mark", MARK)
        .with("lan_links", Vec::from_iter(&rules.lan_links));

    let mut table = Table::new(Text::new(NAME), FindingCode::ConfigurationDrift, text);
    for mac in rules.macs.iter().chain([&INNER_MAC]) {
        table.elements.insert(Element::new("senders", [Field::Mac(*mac)]));
    }
    for (address, _) in &rules.forwards {
        table.elements.insert(Element::new("addresses", [Field::Address(IpAddr::V4(*address))]));
    }
    table
}

fn rewriting(rules: &ExposedRules) -> Text {
    let mut zones = BTreeSet::new();
    let mut requests = Vec::new();
    let mut replies = Vec::new();
    for entry @ (address, forward) in &rules.forwards {
        let Some(zone) = zones_for(*address, forward).find(|zone| !zones.contains(zone)) else { break };
        zones.insert(zone);

        let rule = |template, set_port| {
            let set_port = if forward.port == forward.host_port { "" } else { set_port };
            rules.fill(Text::new(template).with("zone", zone).with("set_port", set_port), entry)
        };
        requests.push(rule(REQUEST, "${protocol} dport set ${host_port}"));
        replies.push(rule(REPLY, "${protocol} sport set ${ports}"));
    }

    Text::new(include_str!("exposed_local.nft"))
        .with("skipped_parent", rules.skipped_parent.as_ref())
        .with("requests", Text::from_iter(requests))
        .with("replies", Text::from_iter(replies))
}

/// Returns all zones, starting with one that depends only on the address and the port. Open connections therefore keep
/// theirs when other services come and go.
fn zones_for(address: Ipv4Addr, forward: &Forward) -> impl Iterator<Item = u16> + use<> {
    let [.., last] = address.octets();
    let first = u16::from(last) << 7 | (forward.port % 61) << 1 | u16::from(forward.protocol == PortProtocol::Udp);
    (0..LOCAL_ZONES).map(move |offset| (first + offset) | LOCAL_ZONES)
}
