//! The link plan for an endpoint's macvlan, ipvlan or veth interface inside its sandbox.

use std::net::IpAddr;

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use model::{Endpoint, EndpointRoute, Network, Runtime};

use crate::object::{Link, LinkKind, LinkNameSpec, LinkPlan, LinkTag, Route, Sysctl};
use crate::{macvlan_ipvlan, sysctls};

/// The only prefix length that endpoints accept in advertised routes (RFC 4191), which is that of Thread networks.
///
/// A longer prefix could capture part of any other subnet. A shorter one could replace another network's default route,
/// and Docker refuses to connect a network whose subnet an existing route covers.
pub const ADVERTISED_PREFIX_LEN: u8 = 64;

/// The metric that the kernel gives to an IPv6 route without one (`IP6_RT_PRIO_USER`).
const DEFAULT_IPV6_METRIC: u32 = 1024;
/// The difference between the metrics of consecutive route priorities.
const METRIC_STEP: u32 = 100;

/// Plans an endpoint's interface, including its addresses, routes and sysctls.
pub fn endpoint(network: &Network, endpoint: &Endpoint) -> LinkPlan {
    let settings = &network.settings;
    // `guard::endpoint` and `overlay::endpoint` fill in the veth peer.
    let direct = macvlan_ipvlan::link_kind(settings.driver).filter(|_| !endpoint.is_guarded(network));
    let kind = direct.unwrap_or(LinkKind::Veth(None));

    let name = endpoint.ifname.clone().map_or_else(|| LinkNameSpec::Numbered("eth".into()), LinkNameSpec::Exact);
    let link = Link {
        name,
        lower: if kind == LinkKind::Veth(None) { None } else { network.parent.clone() },
        kind,
        mac: endpoint.ep_iface.mac,
        mtu: settings.mtu.or(endpoint.mtu),
        broadcast_queue: settings.broadcast_queue,
        origin: None,
        tag: LinkTag::of(endpoint.id.as_str()),
        alias: format!("trunkline endpoint {} network {}", endpoint.id.short(), network.name),
    };

    let mut routes = routes(network, endpoint);
    // Docker chooses the interface with the default route, so the engine adds these routes afterward.
    if !endpoint.is_docker() {
        routes.extend(crate::multicast::lan_routes(network, endpoint, &routes));
    }

    let plan = LinkPlan {
        sysctls: sysctls::to_writes(&sysctls::planned(network, endpoint)),
        addresses: endpoint.addresses().collect(),
        dad: settings.dad,
        routes,
        ..LinkPlan::new(link)
    };
    if endpoint.exposed.is_some() { crate::exposed::link(plan) } else { plan }
}

/// Returns the IPv6 sysctls for a link that ignores router advertisements.
pub(crate) fn static_ipv6_sysctls(ipv6: bool) -> Vec<Sysctl> {
    if !ipv6 {
        return vec![Sysctl::ipv6("disable_ipv6", "1")];
    }
    vec![Sysctl::ipv6("accept_ra", "0"), Sysctl::ipv6("autoconf", "0"), Sysctl::ipv6("disable_ipv6", "0")]
}

/// Returns the routes through an endpoint's interface that the container's own connections can use.
pub fn routes(network: &Network, endpoint: &Endpoint) -> Vec<Route> {
    if endpoint.exposed.is_some() { Vec::new() } else { offered_routes(network, endpoint) }
}

/// Returns the routes that the network and the DHCP lease offer to an endpoint.
pub(crate) fn offered_routes(network: &Network, endpoint: &Endpoint) -> Vec<Route> {
    let local: Vec<IpNet> = endpoint.addresses().collect();
    let mut chosen = base_routes(network, endpoint);
    for via in network.settings.via_used_by(&endpoint.ep_iface) {
        // A runtime's own default route would lead to the subnet's gateway instead.
        let route = Route::new(default_route(via.is_ipv6()), Some(via));
        chosen.retain(|other| other.destination != route.destination || other.settings.table.is_some());
        chosen.push(with_metric(route, endpoint));
    }
    chosen.extend(crate::floating::routes(network, &local));
    chosen.extend(crate::dns::routes(network, endpoint));

    let mut routes = add_next_hop_routes(chosen, &local);
    routes.extend(crate::multicast::routes(network, endpoint));
    routes.retain(|route| endpoint.allows_family_of(route.destination.addr()));
    routes
}

/// Adds an on-link route for each next hop outside the endpoint's subnets, ahead of the routes that use it.
///
/// The kernel rejects unreachable next hops (`fib_check_nh_v4_gw` in net/ipv4/fib_semantics.c). The added route
/// inherits the metric because another interface may use the same router. Link-local next hops need no route.
fn add_next_hop_routes(mut routes: Vec<Route>, local: &[IpNet]) -> Vec<Route> {
    let mut outside = Vec::new();
    for route in &routes {
        if let Some(via) = route.via
            && !crate::is_link_local(&IpNet::from(via))
            && !local.iter().any(|own| own.contains(&via))
        {
            outside.push((via, route.metric));
        }
    }

    for &(via, metric) in &outside {
        if !routes.iter().any(|route| is_on_link_to(route, via)) {
            routes.insert(0, Route { metric, ..Route::new(via.into(), None) });
        }
    }

    // The stable sort preserves the requested order of the remaining routes.
    routes.sort_by_key(|route| !outside.iter().any(|(via, _)| is_on_link_to(route, *via)));
    routes
}

fn is_on_link_to(route: &Route, address: IpAddr) -> bool {
    route.via.is_none() && route.destination.contains(&address)
}

fn base_routes(network: &Network, endpoint: &Endpoint) -> Vec<Route> {
    let addresses: Vec<IpNet> = endpoint.addresses().collect();
    if let Some(requested) = &endpoint.routes {
        return requested.iter().map(|route| custom_route(network, endpoint, &addresses, route)).collect();
    }

    // Docker gives a container only one default route, which a dummy parent must not take.
    let is_docker = endpoint.owner.as_ref().is_some_and(|owner| owner.runtime == Runtime::Docker);
    let is_internal = network.settings.internal || (is_docker && network.has_own_dummy());

    // L3 mode does not use ARP, so routes have no next hop. Internal networks route only to their other subnets.
    let settings = &network.settings;
    if settings.driver.is_routed() && is_internal {
        return other_subnets(network, &addresses)
            .filter(|prefix| has_family(&addresses, prefix.addr().is_ipv6()))
            .map(|prefix| Route::new(prefix, None))
            .collect();
    }

    // Each family gets one set of routes, however many addresses it has.
    let is_isolated = settings.internal || network.has_own_dummy();
    let mut routes = Vec::new();
    for ipv6 in [false, true] {
        if !has_family(&addresses, ipv6) {
            continue;
        }
        if settings.driver.is_routed() {
            routes.push(with_metric(Route::new(default_route(ipv6), None), endpoint));
        } else if settings.driver.has_stored_peers() {
            routes.extend(overlay_routes(network, &addresses, ipv6));
        } else if !is_isolated && let Some(via) = gateway(network, &addresses, ipv6) {
            routes.push(with_metric(Route::new(default_route(via.is_ipv6()), Some(via)), endpoint));
        }
    }
    routes
}

fn has_family(addresses: &[IpNet], ipv6: bool) -> bool {
    addresses.iter().any(|address| address.addr().is_ipv6() == ipv6)
}

/// Returns the network's subnets in which the endpoint has none of its `addresses`.
fn other_subnets(network: &Network, addresses: &[IpNet]) -> impl Iterator<Item = IpNet> {
    network
        .subnets
        .iter()
        .map(|subnet| subnet.prefix)
        .filter(move |prefix| !addresses.iter().any(|own| own.trunc() == *prefix))
}

/// Returns the gateway of the first address in a family that has one, unless the endpoint is that gateway itself.
pub(crate) fn gateway(network: &Network, addresses: &[IpNet], ipv6: bool) -> Option<IpAddr> {
    for address in addresses {
        if address.addr().is_ipv6() == ipv6
            && let Some(subnet) = network.subnet_of(address.addr())
            && let Some(gateway) = subnet.gateway
            && !has_address(addresses, gateway)
        {
            return Some(gateway);
        }
    }
    None
}

fn has_address(addresses: &[IpNet], address: IpAddr) -> bool {
    addresses.iter().any(|own| own.addr() == address)
}

/// Resolves a custom route. The next hop defaults to the subnet's gateway, except on routed links, which lack ARP.
fn custom_route(network: &Network, endpoint: &Endpoint, addresses: &[IpNet], requested: &EndpointRoute) -> Route {
    let destination = requested.destination.trunc();

    let default_via = if network.settings.driver.is_routed() {
        None
    } else {
        // A route to the gateway itself must be on-link.
        gateway(network, addresses, destination.addr().is_ipv6()).filter(|gateway| destination != IpNet::from(*gateway))
    };
    // An unspecified or local next hop also means on-link. The kernel accepts these only for IPv4.
    let via = requested.gateway.or(default_via).filter(|via| !via.is_unspecified() && !has_address(addresses, *via));

    let route = Route { destination, via, source: None, metric: requested.metric, settings: requested.settings };
    if destination.prefix_len() > 0 || route.metric.is_some() {
        return route;
    }
    with_metric(route, endpoint)
}

/// Returns routes to the overlay's other subnets through the local gateway. The egress interface has the default route.
fn overlay_routes(network: &Network, addresses: &[IpNet], ipv6: bool) -> Vec<Route> {
    let Some(via) = gateway(network, addresses, ipv6) else { return Vec::new() };
    other_subnets(network, addresses)
        .filter(|prefix| prefix.addr().is_ipv6() == ipv6)
        .map(|destination| Route::new(destination, Some(via)))
        .collect()
}

/// Returns whether the endpoint's primary interface has a default route.
pub fn has_default_route(network: &Network, endpoint: &Endpoint) -> bool {
    routes(network, endpoint).iter().any(|route| route.destination.prefix_len() == 0)
}

/// Returns whether the endpoint has a default, DNS or multicast route, which other endpoints may also have.
pub fn needs_route_priority(network: &Network, endpoint: &Endpoint) -> bool {
    let has_default = has_default_route(network, endpoint) || !endpoint.egress.is_empty();
    has_default || crate::multicast::has_routes(network) || !crate::dns::routes(network, endpoint).is_empty()
}

/// Gives `route` the endpoint's explicit metric, or one derived from its priority.
///
/// The kernel rejects a second default route with the same metric (`EEXIST`). With distinct metrics, the first endpoint
/// in a sandbox is preferred, and the next takes over when it is removed.
pub(crate) fn with_metric(route: Route, endpoint: &Endpoint) -> Route {
    let mut metric = endpoint.options.metric;
    if metric.is_none() && endpoint.route_priority > 0 {
        let base = if route.destination.addr().is_ipv6() { DEFAULT_IPV6_METRIC } else { 0 };
        metric = Some(endpoint.route_priority.saturating_mul(METRIC_STEP).saturating_add(base));
    }
    Route { metric, ..route }
}

pub(crate) fn default_route(ipv6: bool) -> IpNet {
    if ipv6 { IpNet::V6(Ipv6Net::default()) } else { IpNet::V4(Ipv4Net::default()) }
}
