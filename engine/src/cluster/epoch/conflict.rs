//! Decides which of two endpoints keeps an IP address or a name after the shared store has lost a record.
//!
//! The endpoint that was created first keeps a contested address. Only its own host knows whether an endpoint is still
//! running, because a restore brings back records of endpoints that were removed long ago. A host therefore never gives
//! way to a record whose host has not confirmed it in the current epoch. It deletes that record instead. If the other
//! endpoint is running, its host notices the deletion and applies the same rules.

use kernel::{Netns, SandboxPath};
use model::{Endpoint, Network, Stage};
use plan::LinkTag;
use store::{Entry, Txn};

use crate::cluster::epoch::epoch_keys;
use crate::cluster::outage::local_copies;
use crate::cluster::records::ClusterRecords;
use crate::schema;
use crate::schema::claim_record::Claim;
use crate::schema::{access, claim_record, ownership, validate};

/// Returns whether `mine` must give up its address for `holder`, if both are running.
fn yields_to(network: &Network, mine: &Endpoint, holder: &Endpoint) -> bool {
    let is_holder_older = (holder.created, &holder.id) < (mine.created, &mine.id);
    // The purpose of failover is to move an address to a later endpoint.
    is_holder_older != network.settings.failover
}

/// Takes over `key`, which is an address or name of `mine`, if `mine` has the better right to it. Returns `false` if
/// the holder keeps the key, and `true` if the caller should check the endpoint's keys again.
pub(super) fn displace_holder(
    cluster: &ClusterRecords,
    network: &Network,
    mine: &Endpoint,
    key: &str,
) -> Result<bool, store::Error> {
    let Some(contested) = cluster.store.get(key)? else { return Ok(true) };
    if !is_running(cluster, mine) {
        return Ok(false);
    }

    let is_claim = schema::parse_claim(key).is_some();
    let mut txn = Txn::new().unchanged(key, contested.revision);
    if let Some((holder, record)) = find_holder(cluster, &contested)? {
        // A name is not worth disturbing a running endpoint, because `mine` can continue under another one.
        let is_address = is_claim || key.starts_with(ownership::MACS);
        let holder_wins = !is_address || yields_to(network, mine, &holder);
        if holder_wins && is_confirmed(cluster, &holder)? {
            return Ok(false);
        }
        tracing::warn!(endpoint = %mine.display_name(), from = %holder.display_name(), key, "taking back a store key");
        txn = access::delete_stored_endpoint(&*cluster.store, txn, &holder, &record)?;
    } else if Claim::read(&contested.value).is_none_or(|claim| claim.host_access.is_some()) {
        // Only the address of a container that is stopped or has yet to start gives way without a comparison.
        return Ok(false);
    }

    // Write the key and its record in the same transaction, or the other host could write its own back first.
    txn.changes.retain(|change| change.key() != key);
    let owner = if is_claim { Claim::new(&mine.host).value() } else { mine.id.as_str().into() };
    let txn = txn.absent(schema::removed_key(&mine.host)).put(key, owner);
    let txn = txn.put(schema::endpoint_key(mine), local_copies::endpoint_record(cluster, mine));

    match access::unless_conflict(cluster.store.commit(txn)) {
        // A client of a managed cluster cannot displace a confirmed record, whatever age it claims for its own.
        Err(store::Error::Denied(_)) => Ok(false),
        Err(error) => Err(error),
        Ok(_) => Ok(true),
    }
}

/// Returns whether a container is using the endpoint's addresses. Returns `true` if that cannot be determined.
///
/// The local copy alone does not show that, because an interrupted attach or detach leaves one behind.
pub(super) fn is_running(cluster: &ClusterRecords, endpoint: &Endpoint) -> bool {
    let sandbox = SandboxPath { path: endpoint.attachment.path.clone(), id: endpoint.attachment.namespace.clone() };
    let stage = cluster.registry.lock().runtimes.handoffs.get(&endpoint.id).map(|handoff| handoff.stage);
    if let Some(stage) = stage {
        if matches!(stage, Stage::Reserved | Stage::Returned) {
            return false;
        }
        // The runtime moves and configures the interface, so its location may be unknown.
        return sandbox.id == cluster.this_host.namespace || cluster.kernel.sandbox_exists(&sandbox).unwrap_or(true);
    }

    match cluster.kernel.observe(&Netns::Sandbox(sandbox), Some(&[LinkTag::of(endpoint.id.as_str())])) {
        Ok(links) => links
            .iter()
            .flat_map(|link| &link.addresses)
            .any(|address| endpoint.ep_iface.addresses().any(|own| own.addr() == address.addr())),
        Err(error) => !error.is_namespace_gone(),
    }
}

/// Returns whether the endpoint's host has removed its obsolete records in the current epoch.
fn is_confirmed(cluster: &ClusterRecords, endpoint: &Endpoint) -> Result<bool, store::Error> {
    if endpoint.host == cluster.this_host.id {
        return Ok(cluster.registry.lock().endpoints.contains_key(&endpoint.id));
    }

    let confirmed = epoch_keys::host_value(cluster.epoch.id(), true);
    Ok(cluster
        .store
        .get(&epoch_keys::host_key(&endpoint.host))?
        .is_some_and(|found| found.value == confirmed.as_bytes()))
}

/// Returns the endpoint that a claim or name key refers to, and its record.
fn find_holder(cluster: &ClusterRecords, key: &Entry) -> Result<Option<(Endpoint, Entry)>, store::Error> {
    // The holder of a claim can be on any network of the same LAN.
    let (records, _) = cluster.store.list(schema::ENDPOINTS)?;
    for record in records {
        let Ok(endpoint) = validate::endpoint(&record.key, &record.value) else { continue };
        if key.value == endpoint.id.as_str().as_bytes() || uses_claim(cluster, &endpoint, key) {
            return Ok(Some((endpoint, record)));
        }
    }
    Ok(None)
}

fn uses_claim(cluster: &ClusterRecords, endpoint: &Endpoint, claim: &Entry) -> bool {
    let Some(address) = schema::parse_claim(&claim.key) else { return false };
    let registry = cluster.registry.lock();
    endpoint.ep_iface.addresses().any(|own| own.addr() == address)
        && claim_record::belongs_to(&claim.value, &endpoint.host)
        && registry.networks.get(&endpoint.network).is_none_or(|own| schema::claim_key(own, address) == claim.key)
}
