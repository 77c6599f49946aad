//! The contents of the policy tables.
//!
//! A table's rules never change. Policies, containers and peers are all elements of its sets, which every packet of a
//! guarded interface passes in this order:
//!
//! ```text
//! interface            -> profile      guarded
//! peer address         -> class        peer, then range
//! profile, class       -> services     grant
//! services, port       -> accept       service
//! ```
//!
//! Profiles, classes and lists of services are identified by numbers, which must not be below [`FIRST_ID`].

use std::net::IpAddr;
use std::ops::RangeInclusive;

use model::MacAddr;

use crate::nft::element::{Element, Field};
use crate::nft::{anti_spoofing, element};
use crate::{LinkTag, Neighbor};

/// The profile of an interface that is not isolated in a direction, and the list of services that allows everything.
pub const UNRESTRICTED: u32 = 1;

/// The lowest ID that has no special meaning.
pub const FIRST_ID: u32 = 2;

/// The bridge through which Docker gives egress to containers whose networks have no gateway.
pub const DOCKER_BRIDGE: &str = "docker_gwbridge";

/// The key by which a firewall recognizes the packets of a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subject {
    /// The interface with this tag. Unlike its name and index, the tag is known before the interface exists.
    Link(LinkTag),
    /// One of the container's addresses, which other containers must be unable to use.
    Address(IpAddr),
}

impl Subject {
    /// Returns the subject's element in the set for its kind of key.
    fn element(self, link_set: &'static str, address_sets: [&'static str; 2]) -> Element {
        match self {
            Self::Link(tag) => Element::new(link_set, [Field::Number(tag.0)]),
            Self::Address(address) => Element::address(address_sets, address),
        }
    }
}

/// Subjects a container's packets to the rules, with a profile or [`UNRESTRICTED`] for each direction.
pub fn guarded(subject: Subject, ingress: u32, egress: u32) -> [Element; 3] {
    [
        subject.element("guarded", ["guarded4", "guarded6"]),
        subject.element("ingress_profiles", ["ingress_profiles4", "ingress_profiles6"]).to(ingress),
        subject.element("egress_profiles", ["egress_profiles4", "egress_profiles6"]).to(egress),
    ]
}

/// Assigns a container's address to a class.
pub fn peer(address: IpAddr, class: u32) -> Element {
    Element::address(["peers4", "peers6"], address).to(class)
}

/// Assigns consecutive addresses of one family to a class. Ranges must not overlap.
pub fn range(first: IpAddr, last: IpAddr, class: u32) -> Element {
    Element::new(element::for_family(["ranges4", "ranges6"], first), [Field::Range(first, last)]).to(class)
}

/// Allows a list of services, or [`UNRESTRICTED`], between the containers of a profile and the addresses of a class.
pub fn grant(profile: u32, class: u32, services: u32) -> Element {
    Element::new("grants", [profile, class].map(Field::Number)).to(services)
}

/// Adds destination ports of an IP protocol to a list of services, as at most 764 parts that can be found by hashing.
/// The full range also allows packets without ports.
pub fn service(services: u32, protocol: u8, ports: &RangeInclusive<u16>) -> Vec<Element> {
    let key = [Field::Number(services), Field::Protocol(protocol)];
    if *ports == (0..=u16::MAX) {
        return vec![Element::new("protocols", key)];
    }

    let part = |set, port| Element::new(set, [&key[..], &[Field::Port(port)]].concat());
    let mut parts = Vec::new();
    for block in (ports.start() >> 8)..=(ports.end() >> 8) {
        let first = block << 8;
        let last = first | 0xff;
        if ports.contains(&first) && ports.contains(&last) {
            parts.push(part("port_blocks", first));
        } else {
            let covered = first.max(*ports.start())..=last.min(*ports.end());
            parts.extend(covered.map(|port| part("ports", port)));
        }
    }
    parts
}

/// Lets every container send DNS queries to `address`.
pub fn resolver(address: IpAddr) -> Element {
    Element::address(["resolvers4", "resolvers6"], address)
}

/// Cuts the ports of [`DOCKER_BRIDGE`] off from the host, unless they are known.
pub fn hold() -> Element {
    Element::new("held_bridges", [Field::Name(DOCKER_BRIDGE.into())])
}

/// Exempts a port from [`hold`].
pub fn known_port(name: &str) -> Element {
    Element::new("known_ports", [Field::Name(name.into())])
}

/// Limits a port of [`DOCKER_BRIDGE`] to traffic between the host and the given addresses.
pub fn guarded_port(name: &str, mac: Option<MacAddr>, addresses: &[IpAddr]) -> Vec<Element> {
    let port = Field::Name(name.into());
    let mut elements = Vec::new();
    for &address in addresses {
        let set = element::for_family(["port_addresses4", "port_addresses6"], address);
        elements.push(Element::new(set, [port.clone(), Field::Address(address)]));
    }
    if let Some(mac) = mac {
        let link_local = crate::overlay::link_local(mac);
        elements.push(Element::new("port_macs", [port.clone(), Field::Mac(mac)]));
        elements.push(Element::new("port_link_locals", [port.clone(), Field::Address(link_local)]));
        for &address in addresses.iter().filter(|address| address.is_ipv6()).chain([&link_local]) {
            elements.push(anti_spoofing::advertisement(Neighbor { address, mac }));
        }
    }

    elements.push(Element::new("guarded_ports", [port]));
    elements
}

/// Makes a guarded port depend on the policy table. This needs [`hold`].
pub fn isolated_port(name: &str) -> Element {
    Element::new("isolated_ports", [Field::Name(name.into())])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn service_covers_exactly_the_range() {
        for range in [0..=0, 80..=80, 255..=256, 256..=511, 1..=65534, 1000..=2000, 65280..=65535] {
            let expand = |part: &Element| {
                let key = part.entries().next().unwrap().key;
                let first = u16::from_be_bytes([key[8], key[9]]);
                first..=if part.set == "port_blocks" { first | 0xff } else { first }
            };
            let parts = service(FIRST_ID, 6, &range);
            assert!(parts.len() <= 764);
            assert!(parts.iter().flat_map(expand).eq(range.clone()), "{range:?}");
        }
    }
}
