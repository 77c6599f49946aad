//! The table of an overlay's bridge. The [port filter](crate::port_filter) checks the addresses of local endpoints.

use std::net::IpAddr;

use ipnet::IpNet;
use model::{Driver, FindingCode, MacAddr, Resolution, Settings};

use super::element::Field;
use super::text::{self, Raw};
use super::{Abilities, Element, Table, Text, element};
use crate::Neighbor;
use crate::floating::TUNNELED_ARP;

/// The table's name.
pub const NAME: &str = "trunkline";

/// The source that other hosts' solicitations for a floating IP get. It does not derive from any MAC address.
const ANONYMOUS: &str = "fe80::88b5";

/// Builds the table for the namespace of an overlay with `subnets`, whose local ports have the address pairs
/// `neighbors`.
///
/// Floating IPs work across hosts only if the table can rewrite packets. The same goes for the protection of
/// the neighbor entries of the `bridge` itself from other hosts.
pub fn table(
    settings: &Settings,
    subnets: &[IpNet],
    bridge: MacAddr,
    neighbors: impl Iterator<Item = Neighbor>,
    abilities: Abilities,
) -> Table {
    let floating = &settings.floating_ips;
    let (floating4, floating6): (Vec<IpAddr>, Vec<IpAddr>) = floating.iter().partition(|address| address.is_ipv4());
    let has_proxy = !floating.is_empty() && settings.driver.has_stored_peers();
    let has_group = matches!(settings.driver, Driver::Overlay { resolution: Resolution::Group(_), .. });

    let rules = Text::new(include_str!("anti_spoofing.nft"))
        .with("internal", settings.internal.then(|| internal(settings, subnets)))
        .with("floating", has_proxy.then(|| Text::new(include_str!("floating.nft"))))
        .when("if_rewriting", abilities.can_rewrite)
        .when("if_filtered", abilities.has_port_filter)
        .with("checked", crate::port_filter::CHECKED)
        .with("vxlan", crate::overlay::VXLAN)
        .with("bridge", Raw(bridge.0.to_vec()))
        .with("host_port", crate::overlay_access::PORT)
        .with("host_priority", super::vxlan::HOST_PRIORITY)
        .with("unknown_priority", super::vxlan::UNKNOWN_PRIORITY)
        .when("if_stored", settings.driver.has_stored_peers())
        .when("if_restricted", !has_group)
        .with("anonymous", Text::new(ANONYMOUS))
        .with("tunneled_arp", TUNNELED_ARP)
        .with("raw_floating4", raw(&floating4))
        .with("raw_floating6", raw(&floating6))
        .with("floating4", floating4)
        .with("floating6", floating6);

    let elements = elements(settings, neighbors).into_iter().collect();
    Table { elements, ..Table::new(Text::new(NAME), FindingCode::OverlayFilterMissing, rules) }
}

/// Builds the chain that delivers packets for addresses outside `subnets` only to the overlay's `routers`.
fn internal(settings: &Settings, subnets: &[IpNet]) -> Text {
    let (subnets4, subnets6) = text::by_family(subnets.iter().copied());
    // A peer that the store does not know may be a router too.
    let is_routed = !settings.routers.is_empty() || !settings.driver.has_stored_peers();
    Text::new(include_str!("internal.nft"))
        .with("subnets4", subnets4)
        .with("subnets6", subnets6)
        .when("if_routed", is_routed)
}

fn raw(addresses: &[IpAddr]) -> Vec<Raw> {
    addresses.iter().map(|address| Raw(element::octets(*address))).collect()
}

/// Returns the elements for those of the address pairs `neighbors` that are `-o routers`.
pub fn elements(settings: &Settings, neighbors: impl Iterator<Item = Neighbor>) -> Vec<Element> {
    let routers = neighbors.filter(|pair| crate::overlay::is_router(settings, pair.address));
    routers.map(|pair| Element::new("routers", [Field::Mac(pair.mac)])).collect()
}
