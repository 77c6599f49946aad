//! Finds a network that the source and the destination are both on.
//!
//! If there is one, no network needs to change. The request has merely used an address or a name outside of it, which
//! the stage that finds the fault cannot know, so its advice is replaced here.

use std::net::IpAddr;

use model::view::EndpointView;

use super::containers;
use crate::context::RequestContext;
use crate::inventory::PathEnd;
use crate::observer::Route;
use crate::report::{Cause, Step};

/// The destination on a network that the source is on too.
pub(crate) struct Shared {
    pub(crate) network: String,
    /// The destination's addresses there, of which there is at least one.
    addresses: Vec<IpAddr>,
    /// Its name there, if the network has DNS.
    name: Option<String>,
}

impl Shared {
    /// Returns `None` unless both ends are containers, and share a network of Trunkline's or of their runtime's.
    pub(crate) fn find(cx: &RequestContext<'_>, source: &PathEnd<'_>, destination: &PathEnd<'_>) -> Option<Self> {
        if !source.is_container() || !destination.is_container() || source.site == destination.site {
            return None;
        }

        let is_shared =
            |it: &&EndpointView| it.exposed.is_none() && !it.addresses.is_empty() && source.is_on(&it.network_id);
        let endpoints = destination.endpoints.iter().copied().filter(is_shared);
        let Some(endpoint) = endpoints.min_by_key(|endpoint| endpoint.name_servers.is_empty()) else {
            return Self::of_runtime(cx, source, destination);
        };
        // A pod's name depends on the source's namespace.
        let has_name = !endpoint.name_servers.is_empty() && endpoint.container.namespace.is_none();
        Some(Self {
            network: endpoint.network.clone(),
            addresses: endpoint.ips().collect(),
            name: has_name.then(|| format!("{}.{}", endpoint.name, endpoint.network)),
        })
    }

    fn of_runtime(cx: &RequestContext<'_>, source: &PathEnd<'_>, destination: &PathEnd<'_>) -> Option<Self> {
        if source.site.as_ref()?.host != destination.site.as_ref()?.host {
            return None;
        }
        let client = containers::details(cx, source)?.container;
        let server =
            containers::details(cx, destination).filter(|it| it.container.runtime == client.runtime)?.container;

        let has_names = |network: &String| server.networks_with_names().any(|other| other == network);
        let shared = server.network_addresses.iter().filter(|(network, _)| client.networks.contains(network));
        let (network, _) = shared.min_by_key(|(network, _)| !has_names(network))?;
        let there = server.network_addresses.iter().filter(|(other, _)| other == network);
        Some(Self {
            network: network.clone(),
            addresses: there.map(|(_, address)| *address).collect(),
            name: has_names(network).then(|| server.name.clone()),
        })
    }

    /// Returns the advice to use this network, for the destination's own `port`, which is 0 if there is none.
    pub(crate) fn advice(&self, port: u16) -> String {
        let address = self.addresses[0];
        let target = match (&self.name, port) {
            (Some(name), 0) => format!("{name} ({address})"),
            (Some(name), _) => format!("{name}:{port} ({address})"),
            (None, 0) => address.to_string(),
            (None, _) => std::net::SocketAddr::new(address, port).to_string(),
        };
        format!("Use {target} instead, on network {}, which both are on", self.network)
    }
}

/// Replaces the fix of a failed `step` of a request for `address`, if that is outside a network that both ends are on.
/// `port` is the destination's own.
pub(crate) fn correct_path(
    cx: &RequestContext<'_>,
    source: &PathEnd<'_>,
    destination: &PathEnd<'_>,
    (address, port): (IpAddr, u16),
    step: &mut Step,
) {
    let is_detour = match step.cause {
        Some(Cause::Isolated | Cause::NoRoute | Cause::OutsideLan) => true,
        // The way to a published port is meant to work, so its faults deserve their own fixes.
        Some(
            Cause::WrongRoute
            | Cause::AsymmetricRoute
            | Cause::ReversePathFilter
            | Cause::FirewallDrop
            | Cause::BridgePortBlocked
            | Cause::GatewayUnreachable
            | Cause::NeighborUnreachable
            | Cause::IcmpError
            | Cause::PacketLost,
        ) => destination.has_address(address),
        _ => false,
    };
    let is_on_link = source
        .endpoints
        .iter()
        .any(|own| own.addresses.iter().any(|subnet| subnet.contains(&address)) && destination.is_on(&own.network_id));
    if !is_detour || is_on_link {
        return;
    }

    let Some(shared) = Shared::find(cx, source, destination) else { return };
    let is_neighbor = || {
        let route = source.site.as_ref().and_then(|site| cx.route_to(site, address));
        destination.located_at == Some(address) && matches!(route, Some(Route::Via { gateway: None, .. }))
    };
    if !shared.addresses.contains(&address) && !is_neighbor() {
        *step = step.clone().with_fix(shared.advice(port));
    }
}

/// Replaces the fix of a failed `lookup` of `name`, if a container has that name only on networks that `source` is not
/// on, but shares another with it.
pub(crate) fn correct_lookup(cx: &RequestContext<'_>, source: &PathEnd<'_>, name: &str, lookup: &mut Step) {
    if !matches!(lookup.cause, Some(Cause::DnsNameNotFound | Cause::NameNotAnnounced)) {
        return;
    }

    let mut labels = name.split('.');
    let label = labels.next().unwrap_or_default();
    let domain = labels.next().unwrap_or_default();
    let has_name = |endpoint: &&EndpointView| {
        let is_in_domain = match domain {
            "" | "internal" => true,
            "local" => !cx.inventory.is_overlay(&endpoint.network_id),
            network => endpoint.network == network,
        };
        is_in_domain && (endpoint.name == label || endpoint.aliases.iter().any(|alias| alias == label))
    };
    let named: Vec<_> = cx.inventory.endpoints().filter(has_name).collect();
    if named.iter().any(|endpoint| source.is_on(&endpoint.network_id)) {
        return;
    }

    let find = |endpoint| Shared::find(cx, source, &cx.inventory.unpinned_container(endpoint));
    if let Some(shared) = named.into_iter().find_map(find)
        && shared.name.as_deref() != Some(name)
        // The address on the LAN, which the advice for such a name has, is more stable than one on a default bridge.
        && (shared.name.is_some() || domain != "local")
    {
        *lookup = lookup.clone().with_fix(shared.advice(0));
    }
}
