//! Checks sticky addresses for conflicts before reuse, and deletes obsolete records ([`crate::schema::sticky`]).

use crate::context::Context;
use crate::host::links::ADDRESS_IN_USE;
use crate::managers::probe::addresses::{exclude_used_addresses, filter_unprobed};
use crate::managers::set::Managers;
use crate::registry::request::{EndpointRequest, endpoint_name};
use crate::registry::sticky::previous_assignment;
use crate::schema::sticky;
use crate::schema::sticky::PREVIOUS_ASSIGNMENTS;
use crate::{Error, schema};
use model::{Attachment, Endpoint, EndpointId, Network, NetworkId};
use std::collections::BTreeSet;
use std::net::IpAddr;
use store::{Entry, MAX_OPERATIONS, Txn};

/// Probes the LAN for an endpoint's previous addresses, and excludes those that another device now uses. A container
/// that restarts immediately skips the probe.
pub(crate) fn probe_sticky_addresses(
    cx: &Context,
    managers: &Managers,
    reference: &str,
    id: &EndpointId,
    request: &EndpointRequest,
    attachment: &Attachment,
) -> Result<(), Error> {
    let (network, addresses) = {
        let registry = cx.registry.lock();
        let (network, name) = (registry.network(reference)?, endpoint_name(&registry, request, attachment, id)?);
        let Some(previous) = previous_assignment(&registry, network, &name, request) else { return Ok(()) };
        // Skip address families with a static address, which has already been probed.
        let is_dynamic = |a: &&IpAddr| if a.is_ipv4() { request.ip.is_none() } else { request.ip6.is_none() };
        let free = |a: &&IpAddr| registry.addresses.allocator().is_allocatable(&network.name, **a);
        let free = previous.addresses.iter().filter(is_dynamic).filter(free);
        (network.clone(), free.copied().collect::<Vec<_>>())
    };
    exclude_used_addresses(&managers.probe, cx, &network, &filter_unprobed(&managers.probe, &network, addresses));
    Ok(())
}

/// Discards an endpoint's previous assignment if `error` shows that another link on the parent has its MAC address (or,
/// with ipvlan, its IP address). Returns whether the assignment was discarded.
pub(crate) fn discard_conflicting_sticky(cx: &Context, network: &Network, endpoint: &Endpoint, error: &Error) -> bool {
    let Error::Kernel { source, .. } = error else { return false };
    let Some(name) = sticky::name_of(endpoint).filter(|_| source.errno() == Some(ADDRESS_IN_USE)) else {
        return false;
    };
    let mut registry = cx.registry.lock();
    let is_reused = registry
        .previous_assignments
        .get(&network.id, name)
        .is_some_and(|previous| previous.mac == endpoint.ep_iface.mac);
    if is_reused {
        registry.previous_assignments.remove(&network.id, name.as_str());
    }
    is_reused
}

/// Deletes the sticky address records of a removed network. If this fails, the next audit deletes them.
pub(crate) fn delete_sticky_records(cx: &Context, network: &NetworkId) {
    let listed = cx.store.list(&sticky::prefix(network));
    let removed = listed.and_then(|(entries, _)| remove_records(cx, entries.iter()));
    if let Err(error) = removed {
        tracing::info!(%network, %error, "failed to remove previous address assignments");
    }
}

/// Deletes sticky address records whose network no longer exists, which a crash or an earlier version can leave behind.
/// `entries` must be a listing of the whole store.
pub(crate) fn delete_orphaned_sticky_records(cx: &Context, entries: &[Entry]) -> Result<(), Error> {
    let with_prefix = |prefix: &'static str| entries.iter().filter(move |entry| entry.key.starts_with(prefix));
    let networks: BTreeSet<&str> = with_prefix(schema::NETWORKS).map(|e| &e.key[schema::NETWORKS.len()..]).collect();
    let network = |entry: &Entry| sticky::parse_key(&entry.key).map(|(network, _)| format!("{network}/"));
    let is_orphan = |entry: &&Entry| network(entry).is_some_and(|network| !networks.contains(network.as_str()));
    remove_records(cx, with_prefix(PREVIOUS_ASSIGNMENTS).filter(is_orphan))
        .map_err(Error::store("remove", "expired sticky addresses"))
}

fn remove_records<'a>(cx: &Context, entries: impl Iterator<Item = &'a Entry>) -> Result<(), store::Error> {
    let keys: Vec<&String> = entries.map(|entry| &entry.key).collect();
    keys.chunks(MAX_OPERATIONS).try_for_each(|batch| {
        let txn = batch.iter().fold(Txn::new(), |txn, key| txn.delete(key.as_str()));
        cx.store.commit(txn).map(drop)
    })
}
