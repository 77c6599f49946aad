//! Decides which published ports a macvlan or ipvlan container gets on its own addresses.

use model::{Driver, Endpoint, IpvlanMode, Network, PublishedPorts};

/// Returns whether ports can be published on the addresses of the network's containers.
///
/// In L3S mode, incoming packets skip the sandbox's prerouting hook (drivers/net/ipvlan/ipvlan_l3s.c).
pub fn is_supported(network: &Network) -> bool {
    let settings = &network.settings;
    let is_l3s = matches!(settings.driver, Driver::Ipvlan { mode: IpvlanMode::L3s, .. });
    !settings.driver.is_overlay() && !settings.internal && !is_l3s
}

/// Returns whether `ports` name an address that is not the endpoint's, such as the host's 127.0.0.1.
pub fn is_for_host(endpoint: &Endpoint, ports: &PublishedPorts) -> bool {
    ports.address.is_some_and(|named| endpoint.ep_iface.addresses().all(|own| own.addr() != named))
}

/// Returns the ports that are published on all of the endpoint's own addresses.
pub fn on_own_addresses(network: &Network, endpoint: &Endpoint) -> Vec<PublishedPorts> {
    if !is_supported(network) {
        return Vec::new();
    }
    let own = endpoint.published.iter().filter(|ports| !is_for_host(endpoint, ports));
    own.map(|ports| PublishedPorts { address: None, ..*ports }).collect()
}
