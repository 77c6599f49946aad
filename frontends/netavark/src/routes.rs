//! Translates a Podman network's route options and static routes.

use std::net::IpAddr;

use ipnet::IpNet;
use model::request::EndpointSpec;
use model::{DriverKind, EndpointRoute, NamespaceRoute, RouteTarget};

use crate::document::{Attachment, Network, Route};
use crate::spec;

/// Default-route options that are also supported by Podman's built-in drivers.
pub(crate) const METRIC: &str = "metric";
pub(crate) const NO_DEFAULT_ROUTE: &str = "no_default_route";

/// The default route's metric with Podman's macvlan and ipvlan drivers. Its bridge driver uses 100.
const DEFAULT_ROUTE_METRIC: u32 = 99;
/// The metric that netavark gives to a static route without one.
const STATIC_ROUTE_METRIC: u32 = 100;

/// Checks the routes and the route options of a new network, by Podman's rules and by those of [`add`].
pub(crate) fn validate(network: &Network) -> Result<(), String> {
    for route in network.routes.iter().flatten() {
        let destination = route.destination;
        if destination != destination.trunc() {
            return Err(format!("route destination {destination} is not a subnet; hint: use {}", destination.trunc()));
        }
        if unbound_target(network, route)?.is_none() && route.gateway.is_none() {
            return Err(format!("route to {destination} requires a gateway"));
        }
    }

    chosen_metric(network)?;
    is_without_default_route(network)?;
    Ok(())
}

/// Sets the routes and the default route's metric in `spec`.
pub(crate) fn add(spec: &mut EndpointSpec, attachment: &Attachment) -> Result<(), String> {
    let network = &attachment.network;
    spec.options.metric = Some(metric(attachment)?);

    let mut bound = Vec::new();
    for route in network.routes.iter().flatten() {
        let destination = route.destination.trunc();
        let metric = route.metric.unwrap_or(STATIC_ROUTE_METRIC);
        match unbound_target(network, route)? {
            Some(target) => spec.namespace_routes.push(NamespaceRoute { destination, target, metric }),
            None => bound.push(EndpointRoute {
                destination,
                gateway: route.gateway,
                metric: Some(metric),
                settings: Default::default(),
            }),
        }
    }

    let without_default = is_without_default_route(network)?;
    if without_default || !bound.is_empty() {
        // An explicit list replaces the network's routes, so it must repeat them.
        let has_default = !without_default && network.internal != Some(true);
        let routes = if has_default { default_routes(network).chain(bound).collect() } else { bound };
        spec.routes = Some(routes);
    }
    Ok(())
}

/// Returns the target of a route that need not use the endpoint's interface, or `None` if the route must use it.
///
/// Like netavark, this lets the kernel choose the interface, because the next hop may be on another network.
fn unbound_target(network: &Network, route: &Route) -> Result<Option<RouteTarget>, String> {
    let destination = route.destination;
    let target = match (route.route_type.as_deref().unwrap_or_default(), route.gateway) {
        ("" | "unicast", Some(gateway)) if !is_link_local(gateway) => RouteTarget::Via(gateway),
        ("" | "unicast", _) if spec::driver(&network.driver) != Some(DriverKind::Overlay) => return Ok(None),
        ("" | "unicast", _) => return Err(format!("route to {destination} requires a gateway that is not link-local")),
        ("blackhole", None) => RouteTarget::Blackhole,
        ("unreachable", None) => RouteTarget::Unreachable,
        ("prohibit", None) => RouteTarget::Prohibit,
        (kind, _) => {
            return Err(format!(
                "route to {destination} has invalid type {kind:?}: expected unicast, or blackhole, unreachable or \
                 prohibit without a gateway"
            ));
        }
    };
    Ok(Some(target))
}

fn is_link_local(gateway: IpAddr) -> bool {
    matches!(gateway, IpAddr::V6(gateway) if gateway.is_unicast_link_local())
}

/// Returns a default route through the network's gateway for each address family that has one.
fn default_routes(network: &Network) -> impl Iterator<Item = EndpointRoute> {
    let mut families = Vec::new();
    for family in [IpNet::V4(Default::default()), IpNet::V6(Default::default())] {
        let is_leased = family.addr().is_ipv4() && spec::ipam_driver(network) == spec::DHCP;
        let mut subnets = network.subnets.iter().flatten();
        if is_leased || subnets.any(|subnet| family.contains(&subnet.subnet) && subnet.gateway.is_some()) {
            families.push(family);
        }
    }
    families.into_iter().map(|destination| EndpointRoute {
        destination,
        gateway: None,
        metric: None,
        settings: Default::default(),
    })
}

/// Returns the default route's metric: the `metric` option if set, or 99 - N for interface `ethN`.
///
/// Podman's drivers use the same metric for all interfaces, which makes the kernel prefer the last one. Distinct
/// metrics keep that choice even with versions of netavark that set up networks in arbitrary order.
fn metric(attachment: &Attachment) -> Result<u32, String> {
    if let Some(metric) = chosen_metric(&attachment.network)? {
        return Ok(metric);
    }

    let number = attachment.network_options.interface_name.strip_prefix("eth").and_then(|n| n.parse::<u32>().ok());
    Ok(DEFAULT_ROUTE_METRIC - number.filter(|number| *number < DEFAULT_ROUTE_METRIC).unwrap_or(0))
}

fn chosen_metric(network: &Network) -> Result<Option<u32>, String> {
    let Some(text) = network.options.as_ref().and_then(|options| options.get(METRIC)) else { return Ok(None) };
    text.parse().map(Some).map_err(|_| format!("option {METRIC}: {text:?} is not a valid number"))
}

/// Parses the `no_default_route` option, which Podman's own drivers read with Go's `strconv.ParseBool`.
fn is_without_default_route(network: &Network) -> Result<bool, String> {
    let Some(text) = network.options.as_ref().and_then(|options| options.get(NO_DEFAULT_ROUTE)) else {
        return Ok(false);
    };

    match text.to_ascii_lowercase().as_str() {
        "" | "0" | "f" | "false" => Ok(false),
        "1" | "t" | "true" if spec::driver(&network.driver) == Some(DriverKind::Overlay) => {
            Err(format!("overlay networks do not support option {NO_DEFAULT_ROUTE}; hint: use --internal instead"))
        }
        "1" | "t" | "true" => Ok(true),
        _ => Err(format!("option {NO_DEFAULT_ROUTE}: expected true or false, got {text:?}")),
    }
}
