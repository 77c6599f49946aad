//! Link plans for overlay networks and their egress.
//!
//! Each host with an endpoint on an overlay has a namespace containing `br0`, `vxlan0` and one bridge port per local
//! endpoint. All overlays on a host share one egress bridge.
//!
//! One L2 segment carries all subnets of a network. `br0` has the same gateway IP and MAC addresses on every host, so
//! an endpoint's gateway does not change when it moves.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::PathBuf;

use ipnet::{IpNet, Ipv6Net};
use model::{Driver, Endpoint, LinkName, MacAddr, NamespaceId, Network, PeersMode, Resolution, Settings, Subnet};

use crate::object::{
    Concealment, Link, LinkKind, LinkNameSpec, LinkPlan, LinkTag, Neighbor, Port, Route, Sysctl, VethPeer, Vxlan,
};

/// Returns the VXLAN overhead in bytes: inner Ethernet (14), VXLAN (8), UDP (8) and outer IP (RFC 7348 section 5).
pub fn overhead(ipv6_underlay: bool) -> u32 {
    14 + 8 + 8 + if ipv6_underlay { 40 } else { 20 }
}

/// Returns the number of bytes that a host adds to the packets of `network`, including any encryption.
pub fn network_overhead(network: &Network, ipv6_underlay: bool) -> u32 {
    if network.settings.encrypted {
        // Tunnel addresses are always IPv6.
        overhead(true) + crate::wireguard::overhead(ipv6_underlay)
    } else {
        overhead(ipv6_underlay)
    }
}

/// Returns the file name of an overlay's namespace in the run directory.
pub fn namespace_name(network: &Network) -> &str {
    network.id.short()
}

/// The path and identity of an overlay's network namespace.
pub type NetnsRef = (PathBuf, NamespaceId);

fn name(text: &str) -> Option<LinkName> {
    text.parse().ok()
}

/// Returns the tag of an overlay's bridge.
pub fn bridge_tag(network: &Network) -> LinkTag {
    LinkTag::of(network.id.as_str())
}

/// Returns the tag of an overlay's VXLAN device.
pub fn vxlan_tag(network: &Network) -> LinkTag {
    LinkTag::of(&network.id.as_str()[8..])
}

/// The name of an overlay's VXLAN device in its namespace.
pub const VXLAN: &str = "vxlan0";

/// The name of an overlay's bridge in its namespace.
pub const BRIDGE: &str = "br0";

/// The prefix of the names of the ports that connect endpoints to an overlay's bridge.
pub const PORT_PREFIX: &str = "veth";

/// Plans an overlay's bridge and VXLAN device, in that order. Returns `None` if `network` is not an overlay.
///
/// `vtep` is this host's underlay address in the namespace `origin`, and `mtu` is the overlay MTU in bytes.
pub fn segment(
    network: &Network,
    vtep: Option<IpAddr>,
    origin: Option<NetnsRef>,
    mtu: u32,
    local_endpoints: &[&Endpoint],
) -> Option<[LinkPlan; 2]> {
    let Driver::Overlay { peers, port, resolution } = network.settings.driver else { return None };
    let stored = resolution == Resolution::Store;
    let bridge = bridge_plan(network, mtu, local_endpoints)?;

    let vxlan = Vxlan {
        vni: network.vni?,
        port,
        local: vtep,
        remote: match resolution {
            Resolution::Store => None,
            Resolution::Remote(address) | Resolution::Group(address) => Some(address),
        },
        learning: !stored,
        proxy: stored,
        misses: stored && peers == PeersMode::Lazy,
    };
    let mut device = segment_link(network, VXLAN, LinkKind::Vxlan(vxlan), vxlan_tag(network), mtu)?;
    device.lower = network.parent.clone();
    device.origin = origin;

    let vxlan = LinkPlan {
        // Store-backed overlays need no learning because unknown unicast frames are flooded only to this port.
        master: Some(Port {
            learning: !stored,
            multicast_router: network.settings.multicast,
            ..Port::open(name(BRIDGE)?)
        }),
        // The VXLAN device needs no sysctls: it has no addresses, and only br0 has IPv6 enabled.
        sysctls: Vec::new(),
        exclusive: true,
        ..LinkPlan::new(device)
    };
    Some([bridge, vxlan])
}

fn bridge_plan(network: &Network, mtu: u32, local_endpoints: &[&Endpoint]) -> Option<LinkPlan> {
    let mut addresses = Vec::new();
    if network.settings.driver.has_stored_peers() {
        let gateways =
            network.subnets.iter().filter_map(|subnet| IpNet::new(subnet.gateway?, subnet.prefix.prefix_len()).ok());
        addresses.extend(gateways);
    }
    if let Some(server) = crate::dns::well_known(network) {
        addresses.push(IpNet::from(server));
    }

    let mut device = segment_link(network, BRIDGE, LinkKind::Bridge, bridge_tag(network), mtu)?;
    device.mac = Some(bridge_mac(network));
    Some(LinkPlan {
        neighbors: local_endpoints.iter().flat_map(|endpoint| neighbors(endpoint)).collect(),
        sysctls: bridge_sysctls(network),
        addresses,
        exclusive: true,
        ..LinkPlan::new(device)
    })
}

fn segment_link(network: &Network, link_name: &str, kind: LinkKind, tag: LinkTag, mtu: u32) -> Option<Link> {
    let alias = format!("trunkline {link_name} of network {}", network.name);
    let link_name = LinkNameSpec::Exact(name(link_name)?);
    Some(Link { mtu: Some(mtu), ..Link::new(link_name, kind, tag, alias) })
}

/// Returns the bridge's MAC address, which is the same on every host.
///
/// Without an explicit address, a bridge uses the lowest address among its ports. Each change would flush all neighbor
/// entries, including permanent ones (`neigh_changeaddr` in net/core/neighbour.c).
pub fn bridge_mac(network: &Network) -> MacAddr {
    for subnet in &network.subnets {
        if let Some(IpAddr::V4(gateway)) = subnet.gateway {
            return MacAddr::from_ipv4(gateway);
        }
    }

    let [a, b, c, d] = bridge_tag(network).0.to_be_bytes();
    MacAddr([0x02, 0x54, a, b, c, d])
}

fn bridge_sysctls(network: &Network) -> Vec<Sysctl> {
    let mut sysctls = vec![Sysctl::ipv4("forwarding", "1")];
    sysctls.extend(crate::endpoint::static_ipv6_sysctls(network.ipv6()));
    sysctls
}

/// Plans the container end of an endpoint's veth pair. The peer is created in the overlay's namespace.
pub fn endpoint(network: &Network, endpoint: &Endpoint, netns: Option<&NetnsRef>, mtu: u32) -> LinkPlan {
    let mut plan = crate::endpoint(network, endpoint);
    plan.link.kind = LinkKind::Veth(netns.map(|netns| VethPeer {
        netns: Some(netns.clone()),
        name: LinkNameSpec::Numbered(PORT_PREFIX.into()),
        tag: plan.link.tag,
        mac: None,
    }));
    plan.link.mtu = Some(mtu);
    plan
}

/// Plans the bridge end of an endpoint's veth pair.
pub fn port(network: &Network, endpoint: &Endpoint, mtu: u32) -> Option<LinkPlan> {
    let tag = LinkTag::of(endpoint.id.as_str());
    let station = endpoint.ep_iface.mac;
    let addresses = neighbors(endpoint).map(|n| n.address).collect();
    let port = Port { station, addresses, ..Port::open(name(BRIDGE)?) };
    let alias = format!("trunkline port {} network {}", endpoint.id.short(), network.name);
    Some(port_plan(tag, port, Some(mtu), alias))
}

/// Returns the overlay bridge's neighbor entries for an endpoint.
///
/// For IPv6, this includes the EUI-64 link-local address (RFC 4291 section 2.5.1 and appendix A).
pub fn neighbors(endpoint: &Endpoint) -> impl Iterator<Item = Neighbor> {
    let interface = &endpoint.ep_iface;
    let mut neighbors = Vec::new();
    if let Some(mac) = interface.mac {
        neighbors.extend(interface.addresses().map(|address| Neighbor { address: address.addr(), mac }));
        if interface.addrv6.is_some() {
            neighbors.push(Neighbor { address: link_local(mac), mac });
        }
    }
    neighbors.into_iter()
}

/// Returns whether the endpoint that has `address` may send from any other.
pub fn is_router(settings: &Settings, address: IpAddr) -> bool {
    settings.routers.iter().any(|range| range.contains(&address))
}

/// Returns the EUI-64 link-local address of an interface.
pub fn link_local(MacAddr([a, b, c, d, e, f]): MacAddr) -> IpAddr {
    IpAddr::from([0xfe, 0x80, 0, 0, 0, 0, 0, 0, a ^ 2, b, c, 0xff, 0xfe, d, e, f])
}

pub(crate) fn port_plan(tag: LinkTag, port: Port, mtu: Option<u32>, alias: String) -> LinkPlan {
    let link = Link { mtu, ..Link::new(LinkNameSpec::Numbered(PORT_PREFIX.into()), LinkKind::Veth(None), tag, alias) };
    LinkPlan {
        master: Some(port),
        // A port needs no IP addresses. With IPv6, each would add routes that make adding the next one slower.
        sysctls: crate::endpoint::static_ipv6_sysctls(false),
        ..LinkPlan::new(link)
    }
}

/// The name of the egress bridge, the equivalent of `docker_gwbridge`.
pub const GATEWAY_BRIDGE: &str = "trunkline-gw";

/// The bridge through which Docker gives egress to containers whose networks have no gateway.
pub const DOCKER_BRIDGE: &str = "docker_gwbridge";

/// The prefix of the names of the egress bridge's ports.
pub const GATEWAY_PORT_PREFIX: &str = "tl-gw";

/// The lowest metric of a default route that yields to those of Docker and of router advertisements, which have 1024.
const DOCKER_FALLBACK_METRIC: u32 = 2048;

/// The tag of the egress bridge.
pub const GATEWAY_TAG: LinkTag = LinkTag(0x7472_6775);

/// Plans the egress bridge in the host namespace, with one address in each prefix.
///
/// Permanent neighbor entries keep the host from trusting ARP or NDP from containers. Set `publishes` if any ports are
/// published, so that they are also reachable through the host's loopback addresses.
pub fn gateway_bridge(prefixes: &[IpNet], neighbors: Vec<Neighbor>, publishes: bool) -> Option<LinkPlan> {
    let addresses: Vec<IpNet> = prefixes.iter().filter_map(gateway_address).collect();
    let link_name = LinkNameSpec::Exact(name(GATEWAY_BRIDGE)?);
    let link = Link {
        // Endpoints cache this MAC address, so it must not change when the bridge is re-created.
        mac: derived_mac(&addresses),
        ..Link::new(link_name, LinkKind::Bridge, GATEWAY_TAG, "trunkline egress".into())
    };

    Some(LinkPlan {
        neighbors,
        sysctls: gateway_sysctls(addresses.iter().any(|a| a.addr().is_ipv6()), publishes),
        addresses,
        exclusive: true,
        ..LinkPlan::new(link)
    })
}

/// Returns sysctls that stop containers from changing host routes through router advertisements or redirects.
///
/// Published ports also need `route_localnet`, without which the kernel does not route 127.0.0.1 over the bridge
/// (`__mkroute_output` and `ip_route_input_slow` in net/ipv4/route.c). It is never turned off, because CNI's `portmap`
/// sets it too. The egress rules drop containers' packets to loopback addresses either way.
fn gateway_sysctls(ipv6: bool, publishes: bool) -> Vec<Sysctl> {
    let mut sysctls = vec![Sysctl::ipv4("accept_redirects", "0")];
    if publishes {
        sysctls.push(Sysctl::ipv4("route_localnet", "1"));
    }

    sysctls.extend(crate::endpoint::static_ipv6_sysctls(ipv6));
    if ipv6 {
        sysctls.push(Sysctl::ipv6("accept_redirects", "0"));
    }
    sysctls
}

/// Derives a MAC address from the first IPv4 address, if there is one.
fn derived_mac(addresses: &[IpNet]) -> Option<MacAddr> {
    addresses.iter().find_map(|address| match address.addr() {
        IpAddr::V4(address) => Some(MacAddr::from_ipv4(address)),
        IpAddr::V6(_) => None,
    })
}

/// Derives an endpoint's egress IPv6 address by embedding its egress IPv4 address in `prefix`.
///
/// The MAC address ends in the same four bytes, so the IPv4 address identifies the endpoint in both families.
pub fn gateway_ipv6(prefix: &Ipv6Net, ipv4: Ipv4Addr) -> Ipv6Addr {
    (prefix.network().to_bits() | u128::from(ipv4.to_bits())).into()
}

/// Returns the egress bridge's neighbor entries for an endpoint.
pub fn gateway_neighbors(endpoint: &Endpoint) -> impl Iterator<Item = Neighbor> {
    let mac = derived_mac(&endpoint.egress);
    endpoint.egress.iter().filter_map(move |address| Some(Neighbor { address: address.addr(), mac: mac? }))
}

/// Returns host routes to an endpoint's overlay addresses through its egress interface.
pub fn gateway_routes(endpoint: &Endpoint) -> impl Iterator<Item = Route> {
    let addresses = if supplements_docker(endpoint) { Vec::new() } else { endpoint.ep_iface.addresses().collect() };
    addresses.into_iter().filter_map(|address| {
        let via = endpoint.egress.iter().find(|assigned| assigned.addr().is_ipv6() == address.addr().is_ipv6())?;
        Some(Route::new(IpNet::from(address.addr()), Some(via.addr())))
    })
}

/// Returns the egress bridge's address in `prefix`, which is the first host address.
pub fn gateway_address(prefix: &IpNet) -> Option<IpNet> {
    let first = prefix.hosts().find(|a| *a != prefix.addr())?;
    IpNet::new(first, prefix.prefix_len()).ok()
}

/// Returns whether endpoints of `network` get an egress interface.
pub fn has_egress(network: &Network) -> bool {
    needs_egress(&network.settings, &network.subnets)
}

/// Works like [`has_egress`] for a network that may not exist yet.
pub fn needs_egress(settings: &Settings, subnets: &[Subnet]) -> bool {
    if !settings.driver.is_overlay() || settings.internal {
        return false;
    }
    settings.driver.has_stored_peers() || subnets.iter().all(|subnet| subnet.gateway.is_none())
}

/// Returns whether an endpoint's egress interface carries only IPv6.
///
/// Docker gives its containers egress and published ports through a bridge of its own, which it creates without IPv6.
fn supplements_docker(endpoint: &Endpoint) -> bool {
    endpoint.owner.as_ref().is_some_and(|owner| owner.runtime == model::Runtime::Docker)
}

/// Returns the tag of an endpoint's egress interface.
pub fn egress_tag(endpoint: &Endpoint) -> LinkTag {
    LinkTag::of(&endpoint.id.as_str()[8..])
}

/// Plans an endpoint's egress interface, with default routes through the egress bridge.
pub fn egress(network: &Network, endpoint: &Endpoint, addresses: &[IpNet]) -> LinkPlan {
    let tag = egress_tag(endpoint);

    // A runtime that chooses interface names may want `eth1` later, so avoid the `eth` prefix in that case.
    let name = if endpoint.ifname.is_some() || supplements_docker(endpoint) { "gw" } else { "eth" };
    let alias = format!("trunkline egress of endpoint {} network {}", endpoint.id.short(), network.name);
    let link_name = LinkNameSpec::Numbered(name.into());
    let kind = LinkKind::Veth(Some(VethPeer {
        netns: None,
        name: LinkNameSpec::Numbered(GATEWAY_PORT_PREFIX.into()),
        tag,
        mac: None,
    }));
    let link = Link { mac: derived_mac(addresses), ..Link::new(link_name, kind, tag, alias) };

    let mut addresses = addresses.to_vec();
    addresses.retain(|address| endpoint.allows_family_of(address.addr()));
    if supplements_docker(endpoint) {
        addresses.retain(|address| address.addr().is_ipv6());
    }

    LinkPlan {
        sysctls: crate::endpoint::static_ipv6_sysctls(addresses.iter().any(|a| a.addr().is_ipv6())),
        routes: addresses.iter().filter_map(|assigned| egress_route(endpoint, assigned)).collect(),
        addresses,
        ..LinkPlan::new(link)
    }
}

/// Returns the default route through the egress bridge, in the family of the `assigned` address.
fn egress_route(endpoint: &Endpoint, assigned: &IpNet) -> Option<Route> {
    let gateway = gateway_address(&assigned.trunc())?.addr();
    let route = Route::new(crate::endpoint::default_route(gateway.is_ipv6()), Some(gateway));
    if let IpNet::V6(assigned) = assigned
        && supplements_docker(endpoint)
    {
        // The container's other overlays are not known yet, but the address makes the metric unique among them.
        let [.., host] = assigned.addr().segments();
        return Some(Route { metric: Some(DOCKER_FALLBACK_METRIC + u32::from(host)), ..route });
    }
    Some(crate::endpoint::with_metric(route, endpoint))
}

/// Plans the bridge end of an endpoint's egress veth pair.
pub fn egress_port(endpoint: &Endpoint) -> Option<LinkPlan> {
    let alias = format!("trunkline egress of endpoint {}", endpoint.id.short());
    let station = derived_mac(&endpoint.egress);
    let addresses = endpoint.egress.iter().map(IpNet::addr).collect();
    let port = Port { isolated: true, station, addresses, ..Port::open(name(GATEWAY_BRIDGE)?) };
    // A container could otherwise give the host a lease, with routes and DNS servers.
    Some(LinkPlan { concealment: Some(Concealment::Endpoint), ..port_plan(egress_tag(endpoint), port, None, alias) })
}
