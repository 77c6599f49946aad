//! Link plans for a host's access to an overlay.
//!
//! The host joins the overlay like an endpoint: through a veth pair whose bridge port is locked to one MAC address and
//! one IP address per family. It is not a gateway, so containers need no additional routes.

use std::net::IpAddr;

use ipnet::IpNet;
use model::Network;

use crate::object::{
    Concealment, Link, LinkKind, LinkNameSpec, LinkPlan, LinkTag, Neighbor, Port, Route, Sysctl, VethPeer,
};
use crate::overlay::{BRIDGE, NetnsRef};
use crate::{LinkInfo, endpoint, host_access_mac, host_access_name, host_access_tag, overlay};

/// The name of the host's port on an overlay's bridge.
pub const PORT: &str = "host0";

/// The start of the alias of the host's interface on an overlay. The network's name follows.
const ALIAS_PREFIX: &str = "trunkline host access to overlay ";

/// Returns whether `network` is an overlay with host access.
pub fn is_enabled(network: &Network) -> bool {
    network.settings.host_access && network.settings.driver.is_overlay()
}

/// Returns whether `link` is the host's interface on an overlay.
pub fn is_host_link(link: &LinkInfo) -> bool {
    link.alias.as_deref().is_some_and(|alias| alias.starts_with(ALIAS_PREFIX))
}

/// Returns the overlay bridge's neighbor entries for a host that has `addresses`, including its link-local address.
pub fn neighbors(addresses: &[IpAddr]) -> impl Iterator<Item = Neighbor> {
    let mut neighbors = Vec::new();
    if let Some(mac) = host_access_mac(addresses) {
        neighbors.extend(addresses.iter().map(|&address| Neighbor { address, mac }));
        if addresses.iter().any(IpAddr::is_ipv6) {
            neighbors.push(Neighbor { address: overlay::link_local(mac), mac });
        }
    }
    neighbors.into_iter()
}

/// Plans the two ends of the veth pair: the host's interface, and its port in the overlay's namespace `netns`.
///
/// `mtu` is the overlay's MTU in bytes. Returns `None` if the host has no `addresses`.
pub fn links(network: &Network, addresses: &[IpAddr], netns: NetnsRef, mtu: u32) -> Option<[LinkPlan; 2]> {
    let mac = host_access_mac(addresses)?;
    let port_name = LinkNameSpec::Exact(PORT.parse().ok()?);
    // The bridge and the VXLAN device use the first two parts of the ID.
    let port_tag = LinkTag::of(&network.id.as_str()[16..]);

    let alias = format!("{ALIAS_PREFIX}{}", network.name);
    let name = LinkNameSpec::Exact(host_access_name(&network.id).parse().ok()?);
    let kind = LinkKind::Veth(Some(VethPeer { netns: Some(netns), name: port_name.clone(), tag: port_tag, mac: None }));
    let device = Link { mac: Some(mac), mtu: Some(mtu), ..Link::new(name, kind, host_access_tag(&network.id), alias) };
    let link = LinkPlan {
        sysctls: sysctls(addresses.iter().any(IpAddr::is_ipv6)),
        addresses: addresses.iter().filter_map(|address| with_prefix(network, *address)).collect(),
        routes: routes(network, addresses),
        concealment: Some(Concealment::Overlay),
        exclusive: true,
        ..LinkPlan::new(device)
    };

    let bridge = BRIDGE.parse().ok()?;
    let allowed = neighbors(addresses).map(|entry| entry.address).collect();
    let port = Port { station: Some(mac), addresses: allowed, ..Port::open(bridge) };
    let port_alias = format!("trunkline host port of network {}", network.name);
    let mut port_plan = overlay::port_plan(port_tag, port, Some(mtu), port_alias);
    port_plan.link.name = port_name;
    Some([link, port_plan])
}

/// Returns `address` with the prefix length of its subnet.
fn with_prefix(network: &Network, address: IpAddr) -> Option<IpNet> {
    let subnet = network.subnet_of(address)?;
    IpNet::new(address, subnet.prefix.prefix_len()).ok()
}

/// Returns on-link routes to the subnets in which the host has no address. One segment carries all subnets.
fn routes(network: &Network, addresses: &[IpAddr]) -> Vec<Route> {
    let mut routes = Vec::new();
    for subnet in &network.subnets {
        if let Some(source) = addresses.iter().find(|address| address.is_ipv6() == subnet.is_ipv6())
            && !subnet.prefix.contains(source)
        {
            routes.push(Route { source: Some(*source), ..Route::new(subnet.prefix, None) });
        }
    }
    routes
}

/// Returns sysctls that keep containers from changing the host's routes, and make ARP and NDP use only the addresses
/// that the overlay's anti-spoofing rules accept.
fn sysctls(ipv6: bool) -> Vec<Sysctl> {
    let mut sysctls =
        vec![Sysctl::ipv4("accept_redirects", "0"), Sysctl::ipv4("arp_ignore", "1"), Sysctl::ipv4("arp_announce", "2")];
    if ipv6 {
        sysctls.push(Sysctl::ipv6("accept_redirects", "0"));
        sysctls.push(crate::host::keep_dormant_routes());
    }
    sysctls.extend(endpoint::static_ipv6_sysctls(ipv6));
    sysctls
}
