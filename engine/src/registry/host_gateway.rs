//! Decides which containers reach Docker's `host-gateway` through host access. See [`plan::host_gateway`].

use std::net::IpAddr;

use model::{Endpoint, Network};

use crate::registry::Registry;

const DEFAULT_BRIDGE: &str = "docker0";

/// The settings of Docker that determine the addresses of `host-gateway`, and thus of `host.docker.internal`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HostGateway {
    /// The values of `host-gateway-ip`. If there are none, the addresses of the default bridge apply.
    pub addresses: Vec<IpAddr>,
    /// The name of the default bridge, unless it is `docker0`.
    pub bridge: Option<String>,
}

impl HostGateway {
    fn matches(&self, link: &str, address: IpAddr) -> bool {
        if self.addresses.is_empty() {
            return link == self.bridge.as_deref().unwrap_or(DEFAULT_BRIDGE);
        }
        self.addresses.contains(&address)
    }
}

/// Docker's own internal networks do not lead to `host-gateway` either.
pub(crate) fn leads_to_host(network: &Network) -> bool {
    network.settings.host_access && !network.settings.driver.is_overlay() && !network.settings.internal
}

/// Returns the addresses of `host-gateway` that this host has outside the LAN, if `endpoint` should reach them.
pub(crate) fn addresses(registry: &Registry, network: &Network, endpoint: &Endpoint) -> Vec<IpAddr> {
    if !endpoint.is_docker() || !leads_to_host(network) {
        return Vec::new();
    }

    let mut found = Vec::new();
    for (link, address) in registry.addresses.excluded.local() {
        // If the bridge's subnet overlaps the LAN, its address may be the router's too.
        let is_on_lan = network.subnet_of(address).is_some() || plan::is_link_local(&address.into());
        if registry.runtimes.host_gateway.matches(link, address) && !is_on_lan {
            found.push(address);
        }
    }
    found
}
