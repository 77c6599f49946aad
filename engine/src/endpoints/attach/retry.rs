//! Decides whether a failed attach is retried, and how.

use std::net::IpAddr;

use model::{Endpoint, ErrorCode, Network};

use crate::addresses::reuse;
use crate::context::Context;
use crate::endpoints::attach::reserve::Reservation;
use crate::interfaces::links::{ADDRESS_IN_USE, EXISTS};
use crate::managers::probe::address_check;
use crate::registry::reference;
use crate::request::EndpointRequest;
use crate::{Error, schema};

/// How to retry a failed attach.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Retry {
    /// Retry only if a shortage of addresses or an outage can be relieved.
    Never,
    /// Retry with this route priority, because the previous one is in use.
    RoutePriority(u32),
    /// Retry after a delay, because another host changed the store first.
    StoreConflict,
    /// Retry with another address, because a device answered the final probe or the MAC address is in use.
    AddressConflict,
}

pub(super) struct AttachFailure {
    pub(super) error: Error,
    pub(super) retry: Retry,
}

impl From<Error> for AttachFailure {
    fn from(error: Error) -> Self {
        Self { retry: Retry::Never, error }
    }
}

/// Excludes the endpoint's IPv4 address from allocation if `error` shows that another link on the parent has the MAC
/// address derived from it. Returns whether the address was excluded.
///
/// Docker's built-in driver derives MAC addresses the same way, so the IPv4 address is probably in use too.
fn record_mac_conflict(cx: &Context, network: &Network, endpoint: &Endpoint, error: &Error) -> bool {
    let Error::Kernel { source, .. } = error else { return false };
    let Some(addr) = endpoint.ep_iface.addr else { return false };
    let Some(mac) = endpoint.ep_iface.mac else { return false };
    if source.errno() != Some(ADDRESS_IN_USE) || mac != model::MacAddr::from_ipv4(addr.addr()) {
        return false;
    }

    let parent = reference::display_or_empty(network.parent.as_ref());
    let reason = format!("another interface on {parent} uses its MAC address {mac}");
    tracing::info!(network = %network.name, address = %addr.addr(), reason, "skipping IP address");
    cx.registry.lock().update_external_devices(network, [(addr.addr().into(), Some(reason))]);
    true
}

/// Maps a write conflict on the shared store to a retry, or to a final error if the name is taken.
fn classify_store_conflict(
    cx: &Context,
    network: &Network,
    endpoint: &Endpoint,
    error: Error,
    requested: &[IpAddr],
) -> AttachFailure {
    if let Some(key) = error.conflicting_key()
        && let Some(address) = schema::parse_claim(key)
    {
        // The rollback has read the claim, so the next attempt adopts it, recalls it, avoids it or reports its owner.
        let mut registry = cx.registry.lock();
        if !requested.contains(&address) && registry.addresses.is_remote_claim(key) {
            registry.contention.record_lost_race(&network.id);
        }
        return AttachFailure { error, retry: Retry::StoreConflict };
    }

    let Some(key) = cx.records.contended_key(&error).map(str::to_owned) else { return error.into() };
    if key == schema::endpoint_name_key(endpoint) {
        let holder = cx.store.get(&key).ok().flatten();
        if holder
            .is_none_or(|holder| cx.registry.lock().obsolete.keys().any(|id| id.as_str().as_bytes() == holder.value))
        {
            // The name's previous holder was detached, and its removal is being written to the store.
            return AttachFailure { error, retry: Retry::StoreConflict };
        }
        let message = format!("container {} already exists in network {}", endpoint.name, network.name);
        return Error::Conflict(ErrorCode::EndpointExists, message).into();
    }
    AttachFailure { error, retry: Retry::StoreConflict }
}

/// Returns whether the kernel rejected a default route because the runtime or the sandbox's owner has already added one
/// with the same metric.
fn is_route_priority_taken(network: &Network, endpoint: &Endpoint, error: &Error) -> bool {
    let Error::Kernel { source, .. } = error else { return false };
    let Some(step) = source.step() else { return false };
    if source.errno() != Some(EXISTS) {
        return false;
    }

    let link_ops = plan::delta(&plan::endpoint(network, endpoint), None);
    let egress_ops = plan::restore(&plan::overlay::egress(network, endpoint, &endpoint.egress), None);
    let failed_ops = [link_ops.get(step), egress_ops.get(step)];
    failed_ops.iter().flatten().any(|op| matches!(op, plan::Op::AddRoute(route) if uses_priority(&route.destination)))
}

fn uses_priority(destination: &ipnet::IpNet) -> bool {
    // A gateway outside the subnet has a route of its own, with the default route's metric.
    destination.prefix_len() == 0
        || destination.prefix_len() == destination.max_prefix_len()
        || destination.addr().is_multicast()
}

/// Determines whether another route priority or address could avoid `error`.
pub(super) fn classify_failure(
    cx: &Context,
    request: &EndpointRequest,
    reservation: &Reservation,
    error: Error,
) -> AttachFailure {
    let Reservation { network, endpoint, allocation, .. } = reservation;
    if is_route_priority_taken(network, endpoint, &error) {
        return AttachFailure { error, retry: Retry::RoutePriority(endpoint.route_priority + 1) };
    }

    let is_dynamic = request.ip.is_none() && request.mac.is_none();
    if is_dynamic {
        if record_mac_conflict(cx, network, endpoint, &error) {
            return AttachFailure { error, retry: Retry::AddressConflict };
        }
        if reuse::discard_conflicting(cx, network, endpoint, &error) {
            return AttachFailure { error, retry: Retry::AddressConflict };
        }
    }
    if !address_check::filter_excluded(cx, network, &allocation.chosen).is_empty() {
        return AttachFailure { error, retry: Retry::AddressConflict };
    }

    classify_store_conflict(cx, network, endpoint, error, &request.addresses())
}
