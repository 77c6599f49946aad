//! The variant of the [table for ports](super::ports) that an [exposed](crate::exposed) endpoint gets.

use std::net::IpAddr;

use model::{FindingCode, PortMap, PortProtocol, PublishedPorts};

use super::element::Field;
use super::{Element, Table, Text, ports, replies};
use crate::LinkTag;
use crate::ports::{Exposure, Surroundings};

const TO_BRIDGE: &str = "${protocol} dport ${published} dnat ip to ${bridge}:${own}";

/// Builds the table for the interface with `tag`, which has `addresses`.
pub(super) fn table(tag: LinkTag, exposure: &Exposure, surroundings: &Surroundings, addresses: &[IpAddr]) -> Table {
    let map = PortMap::new(&exposure.published);
    let mut to_bridge = vec![ports::translations(&map, TO_BRIDGE)];
    let mut open = Vec::new();
    let own_ports = exposure.published.iter().map(|ports| PublishedPorts { host: ports.endpoint, ..*ports });
    for ports in PublishedPorts::merged(own_ports.collect()) {
        let rule = |text| Text::new(text).with("protocol", ports.protocol).with("ports", ports.endpoint_ports());
        to_bridge.push(rule("${protocol} dport ${ports} dnat ip to ${bridge}"));
        open.push(rule("${protocol} dport ${ports} accept"));
    }

    let common = Text::new(include_str!("exposed.nft"))
        .with("bridge_translations", Text::from_iter(to_bridge).with("bridge", surroundings.bridge_address))
        .with("translations", ports::translations(&map, ports::TRANSLATION))
        .with("open", Text::from_iter(open))
        .with("mark", crate::exposed::mark(surroundings.index))
        .with("lookup_mark", crate::replies::MARK)
        .with("tag", tag.0)
        .with("table", ports::name(tag));
    let fallback = Some(common.clone().with("deny", "drop"));
    let mut rules = common.with("deny", "reject");
    if exposure.published.iter().any(|ports| ports.protocol == PortProtocol::Udp) {
        rules = Text::from_iter([rules, replies::udp_sources()]);
    }

    let mut table = Table { fallback, ..Table::new(ports::name(tag), FindingCode::ConfigurationDrift, rules) };
    for address in addresses {
        table.elements.insert(Element::address(["own4", "own6"], *address));
    }
    for prefix in &surroundings.prefixes {
        table.elements.insert(Element::new("prefixes", [Field::Address(prefix.addr().into())]));
    }
    table
}
