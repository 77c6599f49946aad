//! The table that filters the frames between a container and its macvlan interface. See [`crate::guard`].

use std::net::IpAddr;

use model::{Endpoint, FindingCode, Settings};

use super::element::Field;
use super::text::Raw;
use super::{Element, Table, Text, element};
use crate::guard::UPLINK;
use crate::{guard, overlay, port_filter};

/// The table's name.
pub const NAME: &str = "trunkline-guard";

/// Builds the table of an endpoint's guard. `leased` is the address from its DHCPv6 lease.
pub fn table(settings: &Settings, endpoint: &Endpoint, leased: Option<IpAddr>) -> Table {
    let interface = &endpoint.ep_iface;
    let floating = if endpoint.container.rootless { &[] } else { &settings.floating_ips[..] };
    let rules = Text::new(include_str!("guard.nft"))
        .with("checked", port_filter::MARK)
        .with("uplink", UPLINK)
        .with("mac", interface.mac)
        .with("interface_id", guard::interface_id(endpoint).map(|id| Raw(id.to_be_bytes().into())))
        .when("if_slaac", settings.accept_ra)
        .when("if_gateway", settings.via_held_by(interface).is_some())
        .when("if_floating", !floating.is_empty());

    let mut addresses: Vec<IpAddr> = interface.addresses().map(|address| address.addr()).collect();
    if let Some(mac) = interface.mac {
        addresses.push(overlay::link_local(mac));
    }
    if let Some(leased) = leased {
        addresses.push(leased);
    }
    addresses.extend_from_slice(floating);

    let elements = elements(addresses).into_iter().collect();
    Table { elements, ..Table::new(Text::new(NAME), FindingCode::GuardDrift, rules) }
}

/// Returns the elements that let the container use `addresses`.
pub fn elements(addresses: impl IntoIterator<Item = IpAddr>) -> Vec<Element> {
    let mut elements = Vec::new();
    for address in addresses {
        if address.is_ipv6() {
            elements.push(Element::new("targets", [Field::Raw(element::octets(address))]));
        }
        elements.push(Element::address(["sources4", "sources6"], address));
    }
    elements
}
