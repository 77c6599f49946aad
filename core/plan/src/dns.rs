//! Addresses, routes and interfaces through which endpoints reach the DNS server.
//!
//! In an overlay, the server listens on the gateway addresses of each host's bridge. The bridge also has the
//! address that the server uses on a LAN, so that one `--dns` setting fits all of Docker's networks.
//!
//! On a LAN, it has a macvlan or ipvlan interface in a dedicated namespace, because endpoints can reach siblings but
//! not their parent (drivers/net/macvlan.c, drivers/net/ipvlan). All hosts use the same link-local address, so no LAN
//! address is consumed. IPv6-only networks use a unique local address instead. Every host would answer neighbor
//! solicitations for it, so endpoints reach it through a host-specific next hop.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use model::dns::{LAN_IPV4, LAN_IPV6};
use model::{Driver, Endpoint, HostId, MacAddr, MacvlanMode, Network, Runtime};

use crate::object::{Link, LinkKind, LinkNameSpec, LinkPlan, LinkTag, Neighbor, Route, Sysctl};
use crate::{endpoint, overlay};

/// The DNS port (RFC 1035 section 4.2).
pub const PORT: u16 = 53;

/// The name of the DNS server's interface in its namespace.
pub const LINK: &str = "names0";

/// The parameters of the 32-bit FNV-1a hash.
const FNV_OFFSET_BASIS: u32 = 0x811c_9dc5;
const FNV_PRIME: u32 = 0x0100_0193;

/// Returns the DNS server addresses for a network's endpoints. The list is empty if DNS is disabled.
pub fn servers(network: &Network) -> Vec<IpAddr> {
    match on_lan(network) {
        Some(address) => vec![address],
        None if network.settings.dns => network.subnets.iter().filter_map(|subnet| subnet.gateway).collect(),
        None => Vec::new(),
    }
}

/// Returns the DNS server's address that is the same on all networks, or `None` if DNS is disabled.
pub fn well_known(network: &Network) -> Option<IpAddr> {
    if !network.settings.dns {
        return None;
    }
    let has_ipv4 = network.ipv4() || network.settings.dhcp;
    Some(if has_ipv4 { LAN_IPV4.into() } else { LAN_IPV6.into() })
}

/// Returns the address of the DNS interface on a LAN, or `None` if DNS is disabled or the network is an overlay.
pub fn on_lan(network: &Network) -> Option<IpAddr> {
    if network.settings.driver.is_overlay() {
        return None;
    }
    well_known(network)
}

/// Returns the DNS interface's second address, which differs between networks.
///
/// `podman network disconnect` deletes every line with the network's server from resolv.conf, so the networks of one
/// Podman container must not share an address. The IPv4 range avoids cloud metadata services such as 169.254.169.254.
///
/// It derives from the name, because the ID changes under running containers if the network merges with a cluster's.
pub fn network_address(network: &Network) -> Option<IpAddr> {
    let server = on_lan(network)?;
    let name = network.name.as_str().bytes();
    let hash = name.fold(FNV_OFFSET_BASIS, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(FNV_PRIME));
    let [.., high, low] = hash.to_be_bytes();
    Some(match server {
        IpAddr::V4(_) => Ipv4Addr::new(169, 254, 54 + high % 64, low).into(),
        IpAddr::V6(_) => Ipv6Addr::from(LAN_IPV6.to_bits() | (u128::from(hash) << 8)).into(),
    })
}

/// Returns all addresses on which the DNS server listens for a network.
pub fn listen_addresses(network: &Network) -> Vec<IpAddr> {
    let further = if network.settings.driver.is_overlay() { well_known(network) } else { network_address(network) };
    let mut addresses = servers(network);
    if let Some(address) = further {
        addresses.push(address);
    }
    addresses
}

/// Returns whether the endpoint has a route to its network's [`network_address`].
pub fn uses_network_address(endpoint: &Endpoint) -> bool {
    endpoint.owner.as_ref().is_some_and(|owner| owner.runtime == Runtime::Podman)
}

/// Returns the next hop for reaching [`LAN_IPV6`], which is unique to this host and network.
fn next_hop(network: &Network, host: &HostId) -> Ipv6Addr {
    let [a, b, c, d, ..] = LAN_IPV6.segments();
    let host = LinkTag::of(host.as_str()).0;
    let network = tag(network).0;
    Ipv6Addr::new(a, b, c, d, (host >> 16) as u16, host as u16, (network >> 16) as u16, network as u16)
}

/// Returns the routes that keep an endpoint's DNS queries from being sent to the default gateway.
///
/// There are none if DNS is disabled or the endpoint has no address in the server's family.
pub fn routes(network: &Network, endpoint: &Endpoint) -> Vec<Route> {
    if network.settings.driver.is_overlay() {
        return match overlay_route(network, endpoint) {
            Some(route) => vec![route],
            None => Vec::new(),
        };
    }

    let mut servers = servers(network);
    if uses_network_address(endpoint)
        && let Some(address) = network_address(network)
    {
        servers.push(address);
    }
    servers.into_iter().filter_map(|server| route(network, endpoint, server)).collect()
}

/// Returns a Docker endpoint's route to the well-known address. Other runtimes use the gateway instead.
fn overlay_route(network: &Network, endpoint: &Endpoint) -> Option<Route> {
    if !endpoint.is_docker() {
        return None;
    }

    let server = well_known(network)?;
    let addresses: Vec<_> = endpoint.addresses().collect();
    let gateway = endpoint::gateway(network, &addresses, server.is_ipv6())?;
    Some(Route::new(server.into(), Some(gateway)))
}

fn route(network: &Network, endpoint: &Endpoint, server: IpAddr) -> Option<Route> {
    if !endpoint.addresses().any(|own| own.addr().is_ipv6() == server.is_ipv6()) {
        return None;
    }

    // Routed links do not use neighbor discovery, so they need no next hop.
    let has_neighbors = server.is_ipv6() && !network.settings.driver.is_routed();
    let via = has_neighbors.then(|| next_hop(network, &endpoint.host).into());
    Some(endpoint::with_metric(Route::new(server.into(), via), endpoint))
}

/// Returns the tag of the DNS interface.
pub fn tag(network: &Network) -> LinkTag {
    overlay::bridge_tag(network)
}

/// Plans the DNS interface for the local `endpoints`, or returns `None` if the network does not need one.
///
/// `parent_mac` is the parent interface's MAC address, which ipvlan interfaces share.
pub fn link(
    network: &Network,
    host: &HostId,
    endpoints: &[&Endpoint],
    parent_mac: Option<MacAddr>,
) -> Option<LinkPlan> {
    let server = on_lan(network)?;
    let tag = tag(network);
    let number = if server.is_ipv6() { tag.0 ^ LinkTag::of(host.as_str()).0 } else { tag.0 };
    let [a, b, c, d] = number.to_be_bytes();
    let (kind, mac) = match network.settings.driver {
        Driver::Ipvlan { mode, flag } => (LinkKind::Ipvlan(mode, flag), None),
        // Endpoints cache this MAC address, so it must not change when the interface is re-created.
        _ => (LinkKind::Macvlan(MacvlanMode::Bridge), Some(MacAddr([0x02, 0x55, a, b, c, d]))),
    };

    let scope = if network.settings.internal || network.has_own_dummy() { "internal network" } else { "network" };
    let alias = format!("trunkline DNS server of {scope} {}", network.name);
    let name = LinkNameSpec::Exact(LINK.parse().ok()?);
    let link =
        Link { lower: network.parent.clone(), mac, mtu: network.settings.mtu, ..Link::new(name, kind, tag, alias) };
    let base = LinkPlan {
        addresses: listen_addresses(network).into_iter().map(Into::into).collect(),
        exclusive: true,
        ..LinkPlan::new(link)
    };

    // Routed links need no neighbor entries (`IFF_NOARP`).
    let shared_mac = if mac.is_none() && !network.settings.driver.is_routed() { parent_mac } else { None };
    Some(match server {
        IpAddr::V4(_) => with_ipv4(base, endpoints, shared_mac),
        IpAddr::V6(_) => with_ipv6(base, endpoints, next_hop(network, host)),
    })
}

/// Restricts the DNS interface to local endpoints, so that all hosts on a LAN can use the same IPv4 address.
///
/// Host routes and `arp_filter` limit ARP replies to those endpoints, and permanent neighbor entries avoid ARP
/// requests. `rp_filter` drops queries from all other addresses. With ipvlan, frames sent to `shared_mac` are delivered
/// to sibling interfaces (`ipvlan_xmit_mode_l2` in drivers/net/ipvlan/ipvlan_core.c).
fn with_ipv4(base: LinkPlan, endpoints: &[&Endpoint], shared_mac: Option<MacAddr>) -> LinkPlan {
    let mut routes = Vec::new();
    let mut neighbors = Vec::new();
    for endpoint in endpoints {
        let interface = &endpoint.ep_iface;
        for address in interface.addresses().map(|address| address.addr()).filter(IpAddr::is_ipv4) {
            routes.push(Route { source: Some(LAN_IPV4.into()), ..Route::new(address.into(), None) });
            if let Some(mac) = interface.mac.or(shared_mac) {
                neighbors.push(Neighbor { address, mac });
            }
        }
    }
    routes.sort();

    LinkPlan {
        neighbors,
        sysctls: vec![
            Sysctl::ipv4("arp_filter", "1"),
            Sysctl::ipv4("rp_filter", "1"),
            Sysctl::ipv6("disable_ipv6", "1"),
        ],
        routes,
        ..base
    }
}

/// Configures the DNS interface for IPv6. All destinations are on-link because clients may use unknown SLAAC addresses.
///
/// Permanent neighbor entries keep other devices from receiving the responses that are meant for an endpoint.
fn with_ipv6(base: LinkPlan, endpoints: &[&Endpoint], next_hop: Ipv6Addr) -> LinkPlan {
    let ipv6 = true;
    let to_all = Route::new(endpoint::default_route(ipv6), None);
    LinkPlan {
        sysctls: endpoint::static_ipv6_sysctls(ipv6),
        addresses: [base.addresses, vec![IpAddr::from(next_hop).into()]].concat(),
        routes: vec![to_all],
        neighbors: endpoints.iter().copied().flat_map(overlay::neighbors).filter(|n| n.address.is_ipv6()).collect(),
        ..base
    }
}
