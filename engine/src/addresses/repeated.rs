//! Recognizes a request that only repeats what Trunkline has reported for the same container.
//!
//! `podman network reload` detaches a running container, and passes its IP and MAC addresses back as static ones. The
//! container gets them again, but they do not become its user's choice: they need no permission, a dynamic address
//! stays dynamic, and a leased one keeps its lease.

use std::net::IpAddr;

use ledger::{Holder, PreviousAssignment};
use model::{MacAddr, Network, Timestamp};

use crate::addresses::choice;
use crate::context::Context;
use crate::registry::Registry;
use crate::request::EndpointRequest;
use crate::{Error, request, schema};

/// Sets [`EndpointRequest::repeated`], and removes the values that the endpoint gets without asking for them.
pub(crate) fn recognize(cx: &Context, network: &str, request: &mut EndpointRequest) -> Result<(), Error> {
    // Runtimes repeat the MAC address too. An IP address alone is the user's choice, even if it is the current one.
    let Some(mac) = request.mac else { return Ok(()) };

    let registry = cx.registry.lock();
    let network = registry.network(network)?.clone();
    let latest = latest_assignment(&registry, &network, request, cx.config.clock.now());
    request.repeated = latest.filter(|old| is_repeated(&registry, &network, request, old));
    drop(registry);

    // Without its lease, the container would keep an address that the server can give to another device.
    if network.settings.dhcp && request.repeats_dynamic_addresses() {
        request.ip = None;
    }

    // An interface that shares its parent's MAC address is reported with that one, which may have changed since.
    if !network.settings.driver.traits().has_own_mac
        && (request.repeated.is_some() || parent_mac(cx, &network)? == Some(mac))
    {
        request.mac = None;
    }
    Ok(())
}

/// Returns what the requested interface of the container had last on this host.
fn latest_assignment(
    registry: &Registry,
    network: &Network,
    request: &EndpointRequest,
    now: Timestamp,
) -> Option<PreviousAssignment> {
    // Runtimes go on with the attach even if the detach has failed.
    if let Some(owner) = &request.owner
        && let Some(endpoint) = request::owned_by(registry, owner).find(|endpoint| endpoint.network == network.id)
    {
        return Some(PreviousAssignment::of(endpoint, now));
    }

    let holder = Holder { host: registry.this_host.as_ref().map(|(id, _)| id.clone()), ..request.holder() };
    let own = choice::assignments(registry, network).filter(|(old, _)| is_same_interface(&old.holder, &holder));
    let (latest, _) = own.max_by_key(|(old, recency)| (*recency, old.released))?;
    Some(latest.clone())
}

/// Compares containers by ID, because a running one can be renamed. Any rootless user can claim any ID, so the users
/// must be the same too.
fn is_same_interface(old: &Holder, new: &Holder) -> bool {
    let a = &old.container;
    let b = &new.container;
    a.id.is_some()
        && (&a.id, &a.namespace, a.rootless) == (&b.id, &b.namespace, b.rootless)
        && (old.runtime, &old.host, &old.ifname) == (new.runtime, &new.host, &new.ifname)
}

/// Returns whether `request` has only the addresses of `old`, none of which has passed to another host.
fn is_repeated(registry: &Registry, network: &Network, request: &EndpointRequest, old: &PreviousAssignment) -> bool {
    let requested = request.addresses();
    if requested.is_empty() != old.addresses.is_empty() || old.mac.is_some_and(|mac| Some(mac) != request.mac) {
        return false;
    }

    for address in requested {
        let is_outdated = old.moved_from.map(IpAddr::V4) == Some(address);
        let is_elsewhere = registry.addresses.is_remote_claim(&schema::claim_key(network, address));
        if !is_outdated && (is_elsewhere || !old.addresses.contains(&address)) {
            return false;
        }
    }
    true
}

fn parent_mac(cx: &Context, network: &Network) -> Result<Option<MacAddr>, Error> {
    let Some(parent) = &network.parent else { return Ok(None) };
    let link = cx.kernel.host_link(parent).map_err(Error::kernel("inspect parent interface", parent))?;
    Ok(link.and_then(|link| link.mac))
}
