//! Floating IPs: addresses that any endpoint of a network may claim with gratuitous ARP or a neighbor advertisement.
//!
//! No table records the holder. Endpoints resolve these addresses themselves, as on a LAN, so a failover needs neither
//! a daemon nor the store. See `design/overlays.md`.
//!
//! An overlay's VXLAN device answers ARP and neighbor solicitations from its own table, and consumes even replies. The
//! sending bridge therefore disguises the messages about a floating IP, and the receiving bridge restores them
//! (`nft/floating.nft`). A capture between the hosts shows ARP with the type 0x88b5, and solicitations with code 1.
//! Turning the proxy off would flood all ARP, and a second VXLAN device without it would need its own VNI and list of
//! hosts.
//!
//! Every host's bridge has the gateway's MAC address, so the gateway cannot resolve a floating IP on another host.
//! Containers in the network's other subnets get an on-link route to it instead.

use std::net::IpAddr;

use ipnet::IpNet;
use model::Network;

use crate::object::Route;

/// The EtherType with which ARP for a floating IP passes the VXLAN device's proxy. It is the first local experimental
/// EtherType of IEEE 802 (RFC 9542 section 3).
pub const TUNNELED_ARP: u16 = 0x88b5;

/// Returns on-link routes to an overlay's floating IPs, for an interface whose addresses `local` are in other subnets.
///
/// The gateway cannot resolve a floating IP that is on another host, because it has the same MAC address there.
pub fn routes(network: &Network, local: &[IpNet]) -> Vec<Route> {
    if !network.settings.driver.has_stored_peers() {
        return Vec::new();
    }

    let mut routes = Vec::new();
    for address in &network.settings.floating_ips {
        let has_family = local.iter().any(|own| own.addr().is_ipv6() == address.is_ipv6());
        let is_in_own_subnet = local.iter().any(|own| own.contains(address));
        if has_family && !is_in_own_subnet {
            routes.push(Route::new(IpNet::from(*address), None));
        }
    }
    routes
}

/// Returns the floating IPs that a host reaches through its host-access interface on a LAN. It keeps reaching the
/// gateway through the parent interface.
pub fn host_destinations(network: &Network) -> impl Iterator<Item = IpAddr> {
    network
        .settings
        .floating_ips
        .iter()
        .copied()
        .filter(move |address| !network.subnets.iter().any(|subnet| subnet.gateway == Some(*address)))
}
