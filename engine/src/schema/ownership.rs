//! Decides who may have an address, apart from the claims.
//!
//! On an overlay, a MAC address that derives from an IP address belongs to the holder of that address, even before
//! there is one. Any other MAC address belongs to the endpoint that `endpoint-mac/<nid>/<mac>/` names.

use std::net::IpAddr;

use model::{Endpoint, HostId, MacAddr, Network, NetworkId};

pub(crate) const MACS: &str = "endpoint-mac/";

pub(crate) fn mac_key(network: &NetworkId, mac: MacAddr) -> String {
    format!("{MACS}{network}/{mac}/")
}

/// Returns the key that reserves the MAC address of `endpoint`, if it needs one.
pub(crate) fn mac_reservation(network: &Network, endpoint: &Endpoint) -> Option<String> {
    let mac = endpoint.ep_iface.mac?;
    let is_derived = endpoint.ep_iface.addr.is_some_and(|own| MacAddr::from_ipv4(own.addr()) == mac);
    if is_derived || !network.settings.driver.has_stored_peers() { None } else { Some(mac_key(&network.id, mac)) }
}

/// Returns the IP address of an overlay whose holder gets `mac`.
pub(crate) fn address_behind(network: &Network, mac: MacAddr) -> Option<IpAddr> {
    let [_, _, octets @ ..] = mac.0;
    let mut candidates = network.settings.via.iter().copied().chain([IpAddr::from(octets)]);
    candidates.find(|address| MacAddr::from_ip(*address) == mac && network.subnet_of(*address).is_some())
}

/// Returns whether `mac` is for an overlay's bridge or for the hosts' own interfaces.
pub(crate) fn is_reserved_mac(network: &Network, mac: MacAddr) -> bool {
    let has_ipv6_hosts = network.settings.host_access && !network.ipv4();
    mac == plan::overlay::bridge_mac(network) || (has_ipv6_hosts && mac.0.starts_with(&MacAddr::IPV6_HOST_PREFIX))
}

/// Returns whether `network` can assign `address` to an endpoint or a host.
pub(crate) fn is_assignable(network: &Network, address: IpAddr) -> bool {
    let is_overlay = network.settings.driver.is_overlay();
    let Some(subnet) = network.subnet_of(address) else { return network.subnets.is_empty() && !is_overlay };

    // On a LAN, a container can be the router.
    let is_gateway = is_overlay && network.subnets.iter().any(|subnet| subnet.gateway == Some(address));
    !is_gateway && !network.settings.floating_ips.contains(&address) && !subnet.aux.values().any(|aux| *aux == address)
}

/// Returns whether `address` would make `client` the gateway of a network that another host created.
pub(crate) fn is_foreign_gateway(network: &Network, address: IpAddr, client: &HostId) -> bool {
    network.settings.via.contains(&address) && network.client.as_ref() != Some(client)
}
