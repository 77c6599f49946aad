//! Decides who can reach which ports of a macvlan or ipvlan container, on its own addresses.
//!
//! Most Compose files were written for a private bridge, so what they keep private there stays private on a LAN. All
//! other ports are open to the LAN, because discovery protocols use ports that no file lists.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::ops::RangeInclusive;

use ipnet::{IpNet, Ipv6Net};
use model::web::{Scheme, WebPort};
use model::{Driver, Endpoint, Forward, IpvlanMode, Network, PortMap, PortProtocol, PublishedPorts, Runtime, Settings};

use crate::{ADVERTISED_PREFIX_LEN, LinkTag, ObservedLink};

/// The most advertised prefixes that count as the LAN's. Any device can advertise more.
const MAX_PREFIXES: usize = 256;

/// The traffic that an endpoint accepts, according to its records.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Exposure {
    /// See [`on_own_addresses`].
    pub published: Vec<PublishedPorts>,
    /// See [`open_to_internet`].
    pub internet: Option<Vec<PublishedPorts>>,
    /// See [`private`].
    pub private: Vec<(PortProtocol, RangeInclusive<u16>)>,
    /// The addresses of the other containers in its Compose project, for which the private ports are meant.
    pub project: BTreeSet<IpAddr>,
    /// The network's IPv6 subnets.
    pub subnets: Vec<IpNet>,
    /// Whether it must not route between this network and its others.
    pub blocks_routing: bool,
}

impl Exposure {
    /// Plans an endpoint as if it had no other network, and no project.
    pub fn of(network: &Network, endpoint: &Endpoint) -> Self {
        if network.settings.driver.is_overlay() {
            return Self::default();
        }

        // CNI does not reveal a container's capabilities, and `trunkline run` takes none away.
        let has_runtime = endpoint.owner.as_ref().is_some_and(|owner| owner.runtime != Runtime::Cni);
        Self {
            published: on_own_addresses(network, endpoint),
            internet: open_to_internet(network, endpoint),
            private: private(network, endpoint),
            project: BTreeSet::new(),
            subnets: network.subnets.iter().filter(|subnet| subnet.is_ipv6()).map(|subnet| subnet.prefix).collect(),
            blocks_routing: has_runtime && !endpoint.container.net_admin,
        }
    }
}

/// The observed state of a sandbox on which an endpoint's rules depend.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Surroundings {
    /// Whether the container is on another network too.
    pub has_other_network: bool,
    /// The /64 prefixes that routers advertise as being on the LAN or, as with Thread, directly behind it.
    pub prefixes: BTreeSet<Ipv6Net>,
}

impl Surroundings {
    /// Describes the interface with `tag` among all `links` of its sandbox.
    pub fn of(tag: LinkTag, links: &[ObservedLink]) -> Self {
        let mut prefixes = BTreeSet::new();
        for link in links.iter().filter(|link| link.info.has_tag(tag)) {
            let routed = link.advertised.routes.iter().map(|route| &route.destination);
            for prefix in link.addresses.iter().chain(&link.advertised.addresses).chain(routed).take(MAX_PREFIXES) {
                if let IpNet::V6(prefix) = prefix
                    && prefix.prefix_len() >= ADVERTISED_PREFIX_LEN
                {
                    prefixes.insert(Ipv6Net::new_assert(prefix.addr(), ADVERTISED_PREFIX_LEN).trunc());
                }
            }
        }

        let has_other_network = links.iter().any(|link| link.info.lower_elsewhere && !link.info.has_tag(tag));
        Self { has_other_network, prefixes }
    }
}

/// Returns whether the `via` or `routers` option of its network declares the endpoint a gateway.
pub fn is_gateway(settings: &Settings, endpoint: &Endpoint) -> bool {
    let is_router = |own: IpNet| settings.routers.iter().any(|routers| routers.contains(&own.addr()));
    settings.via_held_by(&endpoint.ep_iface).is_some() || endpoint.ep_iface.addresses().any(is_router)
}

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
    let own = mappings(endpoint).into_iter().filter(|ports| !is_for_host(endpoint, ports));
    own.map(|ports| PublishedPorts { address: None, ..ports }).collect()
}

/// Returns the endpoint's port mappings. That of its web port comes first, so that it takes precedence.
fn mappings(endpoint: &Endpoint) -> Vec<PublishedPorts> {
    if let Some(target) = &endpoint.exposed {
        return target.forwards.iter().map(Forward::on_own_address).collect();
    }

    let web = endpoint.web_port().map(WebPort::mapping);
    let published = endpoint.published.iter().map(|ports| ports.for_both_families());
    web.into_iter().chain(published.filter(|ports| Some(*ports) != web)).collect()
}

/// Returns the only ports that the internet reaches, if the router can give the endpoint a public IPv6 address.
///
/// These are the ports that the user has published for IPv6. A web port is for the LAN.
pub fn open_to_internet(network: &Network, endpoint: &Endpoint) -> Option<Vec<PublishedPorts>> {
    if !network.settings.accept_ra || !is_supported(network) {
        return None;
    }

    let map = PortMap::new(&on_own_addresses(network, endpoint));
    let mut open = Vec::new();
    for ports in &endpoint.published {
        if ports.ipv4_wildcard || ports.address.is_some_and(|named| named.is_ipv4()) || is_for_host(endpoint, ports) {
            continue;
        }
        // If another mapping takes precedence, opening the port would lead the internet to that one's target.
        let singles = PublishedPorts { address: None, ..*ports }.singles();
        open.extend(singles.filter(|single| map.target(single.protocol, single.host) == single.endpoint));
    }
    Some(PublishedPorts::merged(open))
}

/// Returns the container's port to which its URL leads, if it has one without a port number.
pub fn web_port(network: &Network, endpoint: &Endpoint) -> Option<WebPort> {
    if !is_supported(network) {
        return None;
    }
    if endpoint.web_port().is_some() || endpoint.exposed.is_some() {
        return endpoint.web_port();
    }

    let published = on_own_addresses(network, endpoint);
    for scheme in [Scheme::Http, Scheme::Https] {
        let default = scheme.default_port();
        if published.iter().any(|ports| ports.protocol == PortProtocol::Tcp && ports.host_ports().contains(&default)) {
            return Some(WebPort { port: PortMap::new(&published).target(PortProtocol::Tcp, default), scheme });
        }
    }
    None
}

/// Returns the container's ports that are closed on the LAN, because all of their mappings name an address outside of
/// it, such as 127.0.0.1 or the host's address in a VPN.
pub fn private(network: &Network, endpoint: &Endpoint) -> Vec<(PortProtocol, RangeInclusive<u16>)> {
    if !is_supported(network) {
        return Vec::new();
    }
    // A web port that the container has only kept from `trunkline expose` opens nothing that the user has closed.
    let web = endpoint.web_port().filter(|web| endpoint.configured_web_port() == Some(*web));
    let mut requested = endpoint.published.clone();
    requested.extend(web.map(WebPort::mapping));
    outside_of(&Vec::from_iter(endpoint.ep_iface.addresses()), &requested)
}

fn outside_of(lan: &[IpNet], published: &[PublishedPorts]) -> Vec<(PortProtocol, RangeInclusive<u16>)> {
    let is_on_lan = |ports: &&PublishedPorts| ports.address.is_none_or(|at| lan.iter().any(|own| own.contains(&at)));
    let (open, hidden): (Vec<&PublishedPorts>, Vec<&PublishedPorts>) = published.iter().partition(is_on_lan);

    let mut closed = BTreeSet::new();
    for ports in hidden {
        closed.extend(ports.endpoint_ports().map(|port| (ports.protocol, port)));
    }
    for ports in open {
        closed.retain(|(protocol, port)| *protocol != ports.protocol || !ports.endpoint_ports().contains(port));
    }

    let mut ranges: Vec<(PortProtocol, RangeInclusive<u16>)> = Vec::new();
    for (protocol, port) in closed {
        match ranges.last_mut() {
            Some((last, range)) if *last == protocol && *range.end() + 1 == port => *range = *range.start()..=port,
            _ => ranges.push((protocol, port..=port)),
        }
    }
    ranges
}

#[cfg(test)]
mod tests {
    use PortProtocol::{Tcp, Udp};

    use super::*;

    #[test]
    fn port_is_private_if_all_of_its_mappings_are_outside_the_lan() {
        for (mappings, expected) in [
            ("127.0.0.1:15432:5432", vec![(Tcp, 5432..=5432)]),
            ("[::1]:53:53/udp 53:53", vec![(Udp, 53..=53)]),
            ("100.64.0.1:80:80 192.168.1.10:81:81", vec![(Tcp, 80..=80)]),
            ("127.0.0.1:8080:8080 80:8080", vec![]),
            ("127.0.0.1:1-5:1-5 3:3", vec![(Tcp, 1..=2), (Tcp, 4..=5)]),
        ] {
            let published: Vec<PublishedPorts> = mappings.split(' ').map(|text| text.parse().unwrap()).collect();
            assert_eq!(outside_of(&["192.168.1.5/24".parse().unwrap()], &published), expected, "{mappings}");
        }
    }
}
