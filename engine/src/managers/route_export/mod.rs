//! Keeps a route to each ready endpoint of the networks with `export_routes`, for a routing daemon to announce.
//!
//! The routes are in a table that the host does not consult, and outlive the daemon. A route is added only once the
//! endpoint's interface has been seen in its sandbox, so a reboot announces no former container. It is removed only
//! when no endpoint can need it, so a restart withdraws nothing.

mod hooks;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use kernel::ExportedRoute;
use model::view::Finding;
use model::{Endpoint, FindingCode, Network, NetworkId};
use parking_lot::Mutex;

use crate::context::Context;
use crate::registry::Registry;
use crate::registry::index::Key;
use crate::{Error, findings};

#[derive(Default)]
pub(crate) struct RouteExportManager {
    /// Whether the host is known to have no exported routes, which spares the hosts that do not use them all I/O.
    ///
    /// Held from each decision until the kernel has applied it, and therefore taken before the registry.
    is_empty: Mutex<bool>,
    /// The networks whose oldest endpoint got a route since their parent's last event. The others may lack theirs.
    may_lack_routes: Mutex<BTreeSet<NetworkId>>,
}

impl RouteExportManager {
    /// Adds or removes the routes to the addresses of `endpoint`.
    ///
    /// The registry decides, because a removed endpoint's address may already belong to a new one.
    fn update(&self, cx: &Context, network: &Network, endpoint: &Endpoint) -> Result<(), Error> {
        let Some(link) = parent_index(cx, network)? else { return Ok(()) };
        let mut is_empty = self.is_empty.lock();
        *is_empty = false;

        // A failure in one address family must not affect the other.
        let mut result = Ok(());
        for route in routes(cx, link, endpoint) {
            let registry = cx.registry.lock();
            let holder = holders(&registry, route.address).find(|holder| holder.network == network.id);
            if holder.is_some_and(|holder| !is_reachable(&registry, holder)) {
                continue;
            }
            let is_exported = holder.is_some();
            drop(registry);

            let changed = cx.kernel.set_exported(route, is_exported);
            let was_added = is_exported && matches!(changed, Ok(true));
            if was_added && oldest_endpoint(cx, network).is_some_and(|oldest| oldest.id == endpoint.id) {
                self.may_lack_routes.lock().insert(network.id.clone());
            }
            result = result.and(changed.map(drop));
        }
        result.map_err(Error::kernel("update the exported routes of container", endpoint.display_name()))
    }

    /// Like [`Self::update`], for callers that leave a failure to the next audit.
    fn try_update(&self, cx: &Context, network: &Network, endpoint: &Endpoint) {
        if let Err(error) = self.update(cx, network, endpoint) {
            tracing::warn!(%error, "failed to export routes; will retry");
        }
    }

    /// Returns the routes that no endpoint needs, and removes them unless `dry_run` is set.
    fn remove_stale(&self, cx: &Context, dry_run: bool) -> Result<Vec<ExportedRoute>, Error> {
        let mut is_empty = self.is_empty.lock();
        if *is_empty {
            return Ok(Vec::new());
        }

        let observed = cx.kernel.exported_routes().map_err(Error::kernel("list", "exported routes"))?;
        *is_empty = observed.is_empty();

        let mut parents = BTreeMap::new();
        for network in exporting_networks(cx) {
            if let Some(link) = parent_index(cx, &network)? {
                parents.insert(network.id, link);
            }
        }

        let registry = cx.registry.lock();
        let mut stale = Vec::new();
        for route in observed {
            let is_needed = route.table == cx.config.route_table
                && holders(&registry, route.address).any(|holder| parents.get(&holder.network) == Some(&route.link));
            // A container whose record was lost keeps its routes for as long as it runs.
            if !is_needed && !registry.orphans.use_address(route.address) {
                stale.push(route);
            }
        }
        drop(registry);

        if dry_run {
            return Ok(stale);
        }
        for route in &stale {
            let is_exported = false;
            cx.kernel
                .set_exported(*route, is_exported)
                .map_err(Error::kernel("withdraw the route to", route.address))?;
        }
        Ok(stale)
    }
}

/// Returns the routes that the endpoints of `network` should have but lack.
fn missing_routes(cx: &Context, network: &Network) -> Result<Vec<(Endpoint, ExportedRoute)>, Error> {
    let Some(link) = parent_index(cx, network)? else { return Ok(Vec::new()) };
    let observed = cx.kernel.exported_routes().map_err(Error::kernel("list", "exported routes"))?;

    let registry = cx.registry.lock();
    let mut missing = Vec::new();
    for endpoint in exported_endpoints(&registry, network) {
        for route in routes(cx, link, endpoint) {
            if !observed.contains(&route) {
                missing.push((endpoint.clone(), route));
            }
        }
    }
    Ok(missing)
}

/// Warns about the endpoints of `network` that are cut off because they are not ready.
pub(crate) fn check_withdrawn(cx: &Context, network: &Network) -> Vec<Finding> {
    if !network.settings.export_routes {
        return Vec::new();
    }

    let problem = "the container is not ready, so other machines can neither reach it nor reply to it; hint: make sure \
                   that it can become healthy without them";
    let endpoints = cx.registry.lock().ready_endpoints(&network.id);
    let withdrawn = endpoints.iter().filter(|endpoint| endpoint.not_ready);
    withdrawn
        .map(|endpoint| findings::endpoint_finding(FindingCode::ExportedRouteWithdrawn, endpoint, problem))
        .collect()
}

/// Returns the index of the parent through which `network` exports routes. Returns `None` if it exports none, or if
/// the parent is down or missing and therefore has no routes.
fn parent_index(cx: &Context, network: &Network) -> Result<Option<u32>, Error> {
    if !network.settings.export_routes {
        return Ok(None);
    }
    let Some(parent) = &network.parent else { return Ok(None) };

    let link = cx.kernel.host_link(parent).map_err(Error::kernel("inspect parent interface", parent))?;
    Ok(link.filter(|link| link.up).map(|link| link.index))
}

fn routes(cx: &Context, link: u32, endpoint: &Endpoint) -> impl Iterator<Item = ExportedRoute> {
    let table = cx.config.route_table;
    endpoint.addresses().map(move |address| ExportedRoute { address: address.addr(), link, table })
}

fn exporting_networks(cx: &Context) -> Vec<Network> {
    cx.registry.lock().networks.values().filter(|network| network.settings.export_routes).cloned().collect()
}

/// Returns the endpoints of `network` that must have routes.
fn exported_endpoints<'r>(registry: &'r Registry, network: &Network) -> impl Iterator<Item = &'r Endpoint> {
    registry
        .endpoints
        .on(&network.id)
        .into_iter()
        .filter(|endpoint| may_export(registry, endpoint) && is_reachable(registry, endpoint))
}

fn oldest_endpoint(cx: &Context, network: &Network) -> Option<Endpoint> {
    exported_endpoints(&cx.registry.lock(), network).min_by_key(|endpoint| endpoint.created).cloned()
}

/// Returns the endpoints that have `address` and may have a route to it.
fn holders(registry: &Registry, address: IpAddr) -> impl Iterator<Item = &Endpoint> {
    registry.endpoints.with(Key::Address(address)).filter(|endpoint| may_export(registry, endpoint))
}

fn may_export(registry: &Registry, endpoint: &Endpoint) -> bool {
    !endpoint.not_ready
        && registry.networks.get(&endpoint.network).is_some_and(|network| network.settings.export_routes)
}

/// Returns whether the endpoint is attached, and this process has seen its interface in the sandbox.
fn is_reachable(registry: &Registry, endpoint: &Endpoint) -> bool {
    !registry.endpoints.is_changing(&endpoint.id) && registry.endpoints.link(&endpoint.id).is_some()
}
