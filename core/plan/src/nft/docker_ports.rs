//! The table that closes the new ports of [`DOCKER_BRIDGE`] until the daemon knows whose they are.

use std::collections::BTreeSet;

use model::FindingCode;

use super::element::Field;
use super::{Element, Table, Text};
use crate::overlay::DOCKER_BRIDGE;

/// The table's name.
pub const NAME: &str = "trunkline-docker-ports";

const HELD_BRIDGES: &str = "held_bridges";

/// The mark with which the table's two families tell each other about a packet.
const MARK: u32 = u32::from_be_bytes(*b"trnk");

/// Builds the table, which is needed only if it has `elements`.
pub fn table(elements: BTreeSet<Element>, has_port_filter: bool) -> Table {
    let rules = Text::new(include_str!("docker_ports.nft"))
        .when("if_filtered", has_port_filter)
        .with("checked", crate::port_filter::CHECKED)
        .with("mark", MARK);
    let empty = Table::new(Text::new(NAME), FindingCode::PolicyNotEnforced, rules);
    Table { is_needed: !elements.is_empty(), elements, switch: Some(HELD_BRIDGES), ..empty }
}

/// Cuts the bridge's ports off from the host, unless they are known.
pub fn hold() -> Element {
    Element::new(HELD_BRIDGES, [Field::Name(DOCKER_BRIDGE.into())])
}

/// Exempts a port from [`hold`].
pub fn known_port(name: &str) -> Element {
    Element::new("known_ports", [Field::Name(name.into())])
}

/// Limits a port to traffic with the host that has passed the port filter.
pub fn guarded_port(name: &str) -> Element {
    Element::new("guarded_ports", [Field::Name(name.into())])
}
