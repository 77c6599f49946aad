//! Decides whether a failed attach is retried, and how.

use crate::context::Context;
use crate::host::links::{ADDRESS_IN_USE, EXISTS};
use crate::managers::probe::addresses::heard_among;
use crate::ops::attach::reserve::Reservation;
use crate::ops::endpoint::sticky::is_former_taken;
use crate::registry::request::EndpointRequest;
use crate::{Error, reference, schema};
use model::{Endpoint, ErrorCode, Network};

/// What may help an attach that failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Retry {
    Nothing,
    /// A default route of a later rank.
    Rank(u32),
    /// Another look at the address plan: another host was quicker.
    Race,
    /// Another address: somebody answered its last probe, or has a link with its MAC address on the parent.
    Taken,
}

pub(super) struct Failed {
    pub(super) error: Error,
    pub(super) retry: Retry,
}

impl From<Error> for Failed {
    fn from(error: Error) -> Self {
        Self { error, retry: Retry::Nothing }
    }
}

/// Whether the kernel refused a link because another one on the parent has its MAC address: that is made of the
/// IPv4 address, by Docker's own driver too, so that the address is taken. It is not given out again.
fn is_anothers(cx: &Context, network: &Network, endpoint: &Endpoint, error: &Error) -> bool {
    let Error::Kernel { source, .. } = error else { return false };
    let (Some(addr), Some(mac)) = (endpoint.ep_iface.addr, endpoint.ep_iface.mac) else { return false };
    if source.errno() != Some(ADDRESS_IN_USE) || mac != model::MacAddr::from_ipv4(addr.addr()) {
        return false;
    }
    let parent = reference::words(network.parent.as_ref());
    let who = format!("another interface on {parent} uses its MAC address {mac}");
    tracing::info!(network = %network.name, address = %addr.addr(), reason = who, "skipping IP address");
    cx.registry.lock().note_outsider(network, addr.addr().into(), who);
    true
}

/// What a conflict on a shared store means: another host was quicker.
fn lost_race(cx: &Context, network: &Network, endpoint: &Endpoint, error: Error, fixed: bool) -> Failed {
    let Some(key) = cx.records.contended_key(&error).map(str::to_owned) else {
        return error.into();
    };
    if let Some(address) = schema::parse_claim(&key) {
        let mut registry = cx.registry.lock();
        // What the watch has told already is noted, or over.
        if error.conflicting_revision().is_none_or(|found| found > registry.sync.seen()) {
            registry.addresses.note_others_claim(&key, &network.name, address);
        }
        drop(registry);
        if fixed {
            return Error::Conflict(
                ErrorCode::AddressInUse,
                format!("network {}: address {address} is already in use on another host", network.name),
            )
            .into();
        }
    } else if key == schema::endpoint_name_key(endpoint) {
        let holder = cx.store.get(&key).ok().flatten();
        if holder.is_none_or(|holder| cx.registry.lock().outbox.is_departed(&holder)) {
            // The store is just receiving that its endpoint left.
            return Failed { error, retry: Retry::Race };
        }
        let (name, network) = (&endpoint.name, &network.name);
        return Error::Conflict(
            ErrorCode::EndpointExists,
            format!("endpoint {name} already exists in network {network}"),
        )
        .into();
    }
    Failed { error, retry: Retry::Race }
}

/// Whether the kernel refused a default route because one of its metric is there already: not ours, for ours
/// are known, but that of an engine or of the sandbox's owner.
fn rank_is_taken(network: &Network, endpoint: &Endpoint, error: &Error) -> bool {
    let Error::Kernel { source, .. } = error else { return false };
    let (Some(step), Some(EXISTS)) = (source.step(), source.errno()) else { return false };
    // A gateway outside the subnet has a route of its own, with the default route's metric.
    let ranked = |to: &ipnet::IpNet| to.prefix_len() == 0 || to.prefix_len() == to.max_prefix_len();
    let first = plan::delta(&plan::endpoint(network, endpoint), None);
    let second = plan::restore(&plan::overlay::egress(network, endpoint, &endpoint.egress), None);
    let refused = [first.get(step), second.get(step)];
    refused.iter().flatten().any(|op| matches!(op, plan::Op::AddRoute(route) if ranked(&route.destination)))
}

/// Determines whether another route priority or address could avoid `error`.
pub(super) fn classify_failure(
    cx: &Context,
    request: &EndpointRequest,
    reservation: &Reservation<'_>,
    error: Error,
) -> Failed {
    let Reservation { network, endpoint, allocation, .. } = reservation;
    if rank_is_taken(network, endpoint, &error) {
        return Failed { error, retry: Retry::Rank(endpoint.route_priority + 1) };
    }
    let is_dynamic = request.ip.is_none() && request.mac.is_none();
    let has_mac_conflict =
        || is_anothers(cx, network, endpoint, &error) || is_former_taken(cx, network, endpoint, &error);
    if is_dynamic && has_mac_conflict() || !heard_among(cx, network, &allocation.chosen).is_empty() {
        return Failed { error, retry: Retry::Taken };
    }
    lost_race(cx, network, endpoint, error, !request.addresses().is_empty())
}
