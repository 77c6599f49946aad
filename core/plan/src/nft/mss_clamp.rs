//! Keeps the TCP segments of egress traffic within the MTU of the host's route, without relying on ICMP errors.

use std::net::IpAddr;

use model::FindingCode;

use super::{Element, Table, Text};
use crate::overlay::DOCKER_BRIDGE;

/// The name of the table for Docker's bridge. The egress table covers all other runtimes.
pub const NAME: &str = "trunkline-mss";

/// Lowers the MSS to fit the routes in both directions (net/netfilter/nft_rt.c, `get_tcpmss`).
pub(super) const CLAMP: &str = "tcp flags & (syn | rst) == syn tcp option maxseg size set rt mtu";

/// Builds the table for the containers that have `addresses` on Docker's bridge.
pub fn table(addresses: impl Iterator<Item = IpAddr>) -> Table {
    let rules = Text::new(include_str!("mss_clamp.nft")).with("bridge", DOCKER_BRIDGE).with("clamp", CLAMP);
    let elements = addresses.map(element).collect();
    Table { elements, ..Table::new(Text::new(NAME), FindingCode::ConfigurationDrift, rules) }
}

/// Returns the element that clamps the connections of `address`.
pub fn element(address: IpAddr) -> Element {
    Element::address(["containers4", "containers6"], address)
}
