//! The table for the host's interfaces on overlays.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;
use model::FindingCode;

use super::element::Field;
use super::{Element, InterfaceName, LINKS, Table, Text, text};

/// The name of the table.
pub const NAME: &str = "trunkline-host-access";

/// Accepts only packets from an overlay's subnets to the host's address on it, and those that stay on the link. The
/// kernel would otherwise accept packets for any local address (RFC 1122 section 3.3.4.2), and route the rest.
const ADDRESS_CHECKS: &str = "
    iifname ${link} ip saddr != { ${subnets4} 0.0.0.0 } drop
    iifname ${link} ip daddr != { ${own4} ${broadcast} 255.255.255.255, 224.0.0.0/4 } drop
    iifname ${link} ip6 saddr != { ${subnets6} ::, fe80::/10 } drop
    iifname ${link} ip6 daddr != { ${own6} ff00::/8, fe80::/10 } drop";

const MASQUERADE: &str = "
    oifname ${link} ip saddr != { ${own4} 0.0.0.0 } masquerade
    oifname ${link} ip6 saddr != { ${own6} ::, fe80::/10 } masquerade";

/// The inputs to the firewall rules for the host's interfaces on overlays. Without interfaces, there are no rules.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AccessRules {
    /// The host's interfaces, by name.
    pub links: BTreeMap<InterfaceName, AccessLink>,
    /// The host's TCP and UDP ports that containers must not reach.
    pub closed_ports: BTreeSet<u16>,
}

/// The host's interface on one overlay.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AccessLink {
    /// The host's addresses on the overlay, at most one of each family.
    pub addresses: Vec<IpAddr>,
    /// The overlay's subnets.
    pub subnets: Vec<IpNet>,
    /// Whether the overlay is internal, in which case the host forwards nothing from or to it.
    pub internal: bool,
}

/// Builds the table, which is needed only if there are interfaces.
pub fn table(access: &AccessRules) -> Table {
    let subnets = access.links.values().flat_map(|link| link.subnets.clone()).collect();
    let (subnets4, subnets6) = text::by_family(IpNet::aggregate(&subnets));
    let (internal, forwarded): (Vec<_>, Vec<_>) = access.links.iter().partition(|(_, link)| link.internal);

    let rules = Text::new(include_str!("host_access.nft"))
        .when("if_forwarding", !forwarded.is_empty())
        .with("closed_ports", Vec::from_iter(access.closed_ports.iter().copied()))
        .with("subnets4", subnets4)
        .with("subnets6", subnets6)
        .with("internal", Vec::from_iter(internal.into_iter().map(|(name, _)| name)))
        .with("address_checks", rules_per_link(ADDRESS_CHECKS, access))
        .with("masquerade", rules_per_link(MASQUERADE, access));

    Table {
        is_needed: !access.links.is_empty(),
        elements: access.links.keys().map(|name| Element::new(LINKS, [Field::Name(name.0.to_string())])).collect(),
        forwarded: forwarded.into_iter().map(|(name, link)| (name.0.clone(), link.subnets.clone())).collect(),
        ..Table::rejecting(NAME, FindingCode::ConfigurationDrift, rules)
    }
}

fn rules_per_link(template: &'static str, access: &AccessRules) -> Text {
    access.links.iter().map(|(name, link)| link_rules(template, name, link)).collect()
}

fn link_rules(template: &'static str, name: &InterfaceName, link: &AccessLink) -> Text {
    let (subnets4, subnets6) = text::by_family(link.subnets.iter().copied());
    let (own4, own6) = text::by_family(link.addresses.iter().copied().map(IpNet::from));
    let broadcast = subnets4.iter().map(|subnet| IpNet::from(subnet.broadcast())).collect();

    Text::new(template)
        .with("link", name)
        .with("subnets4", items(subnets4))
        .with("subnets6", items(subnets6))
        .with("own4", items(own4))
        .with("own6", items(own6))
        .with("broadcast", items(broadcast))
}

/// Lists `prefixes` with a trailing comma, because each list continues with the constants in the template.
fn items(prefixes: Vec<IpNet>) -> Text {
    let mut list = Text::default();
    for prefix in prefixes {
        list = Text::new("${list} ${prefix},").with("list", list).with("prefix", prefix);
    }
    list
}
