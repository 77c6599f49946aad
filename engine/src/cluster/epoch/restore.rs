//! Restores records of local endpoints that are missing from the shared store, without interrupting traffic.
//!
//! An endpoint is detached only if an older endpoint has its address or this host was evicted. A removal records an
//! eviction in `removed-host/<hid>/`, and the evicted host deletes that key after releasing its resources.

use model::{Endpoint, EndpointId, ErrorCode, Name, Network};
use store::{Entry, Txn};

use crate::addresses::slots;
use crate::cluster::epoch::conflict;
use crate::cluster::outage::{detection, local_copies};
use crate::cluster::records::ClusterRecords;
use crate::cluster::sync::snapshot;
use crate::context::events::EventKind;
use crate::records::Detach;
use crate::schema::claim_record::Claim;
use crate::schema::{access, claim_record, ownership};
use crate::{Error, schema};

/// Maximum number of attempts to restore a record that conflicts with concurrent writes.
const MAX_ATTEMPTS: usize = 16;

/// The result of restoring a record and its associated keys.
#[derive(Debug, PartialEq, Eq)]
enum RestoreOutcome {
    /// No key was missing.
    Intact,
    /// The missing keys were written at this revision.
    Written(u64),
    /// This key belongs to another owner.
    Taken(String),
    /// Nothing was written, because this host was evicted from the cluster.
    Evicted,
}

/// Restores a local endpoint's missing record, name or claims. On failure, marks the endpoint for a later retry.
pub(crate) fn restore_lost_endpoint(cluster: &ClusterRecords, id: &EndpointId, detach: Detach<'_>) {
    let _guard = cluster.locks.endpoint(id);
    let Some((network, endpoint)) = cluster.registry.lock().committed_endpoint(id) else { return };

    match try_restore_endpoint(cluster, &network, endpoint, detach) {
        Ok(true) => cluster.registry.lock().endpoints.set_found(id),
        Ok(false) => cluster.registry.lock().endpoints.set_lost(id),
        Err(error) => {
            if let Error::Store { source, .. } = &error {
                detection::store_failed(cluster, source);
            }
            tracing::error!(endpoint = id.short(), %error, "failed to restore the endpoint record; will retry");
            cluster.registry.lock().endpoints.set_lost(id);
        }
    }
}

/// Restores an endpoint, renaming it if its name is taken and detaching it if an older endpoint has its address.
///
/// Returns `false` if this host was evicted, or if other hosts kept taking the keys.
fn try_restore_endpoint(
    cluster: &ClusterRecords,
    network: &Network,
    mut endpoint: Endpoint,
    detach: Detach<'_>,
) -> Result<bool, Error> {
    let failed = Error::store("restore container", &endpoint.id);
    let fallback = Name::of_endpoint(&endpoint.id);
    let is_deferred = cluster.registry.lock().endpoints.deferred().contains(&endpoint.id);
    if has_failed_over(cluster, network, &endpoint) {
        return evict(cluster, &endpoint, detach);
    }

    for _ in 0..MAX_ATTEMPTS {
        let key = match restore_endpoint_keys(cluster, network, &endpoint).map_err(&failed)? {
            RestoreOutcome::Intact => return Ok(true),
            RestoreOutcome::Evicted => return Ok(false),
            RestoreOutcome::Written(revision) => {
                cluster.registry.lock().endpoints.set_written(&endpoint.id, revision);
                local_copies::save_local_copy(cluster, &endpoint).wait().map_err(&failed)?;
                if !is_deferred {
                    tracing::warn!(endpoint = %endpoint.display_name(), "restored missing endpoint record");
                    cluster.events.emit(
                        EventKind::ENDPOINT_ASSERT,
                        endpoint.id.as_str(),
                        &endpoint.display_name(),
                        &[],
                    );
                }
                return Ok(true);
            }
            RestoreOutcome::Taken(key) => key,
        };

        let is_name = key == schema::endpoint_name_key(&endpoint);
        let is_address = schema::parse_claim(&key).is_some() || key.starts_with(ownership::MACS);
        if is_name || is_address {
            let is_displaced = conflict::displace_holder(cluster, network, &endpoint, &key).map_err(&failed)?;
            if is_displaced {
                continue;
            }
        }

        if is_address {
            return evict(cluster, &endpoint, detach);
        }
        if !is_name || endpoint.name == fallback {
            let message =
                format!("{key} belongs to another owner, but container {} is still running", endpoint.display_name());
            return Err(Error::Conflict(ErrorCode::StoreConflict, message));
        }

        tracing::warn!(endpoint = %endpoint.name, new_name = %fallback, "renaming endpoint because its name is in use");
        endpoint.name = fallback.clone();
        if let Some(known) = cluster.registry.lock().endpoints.get_mut(&endpoint.id) {
            known.name = fallback.clone();
        }
    }
    Ok(false)
}

/// Detaches an endpoint whose address belongs to another endpoint now, and leaves the claims to that one.
fn evict(cluster: &ClusterRecords, endpoint: &Endpoint, detach: Detach<'_>) -> Result<bool, Error> {
    tracing::warn!(endpoint = %endpoint.display_name(), "detaching endpoint because another one has its address");
    if conflict::is_running(cluster, endpoint) {
        // Detach even if the note for `trunkline check` cannot be saved.
        let note = Txn::new().put(format!("{}{}/", schema::EVICTED, endpoint.id), schema::json(endpoint));
        let _ = cluster.local.commit(note);
    }

    release_record(cluster, endpoint).map_err(Error::store("release container", &endpoint.id))?;
    detach(&endpoint.id)?;
    Ok(true)
}

/// Returns whether a later endpoint on another host has taken over an IP address or the MAC address of `endpoint`.
fn has_failed_over(cluster: &ClusterRecords, network: &Network, endpoint: &Endpoint) -> bool {
    network.settings.failover
        && cluster.registry.lock().remote.on(&network.id).iter().any(|other| is_successor(other, endpoint))
}

fn is_successor(other: &Endpoint, endpoint: &Endpoint) -> bool {
    let has_address = other.ep_iface.addresses().any(|address| endpoint.ep_iface.addresses().any(|own| own == address));
    let has_mac = endpoint.static_mac && other.ep_iface.mac == endpoint.ep_iface.mac;
    other.created > endpoint.created && (has_address || has_mac)
}

/// Writes the missing keys of an endpoint (record, name and claims) and of its network.
fn restore_endpoint_keys(
    cluster: &ClusterRecords,
    network: &Network,
    endpoint: &Endpoint,
) -> Result<RestoreOutcome, store::Error> {
    let mut keys = vec![(schema::endpoint_key(endpoint), local_copies::endpoint_record(cluster, endpoint))];
    for key in schema::endpoint_index_keys(network, endpoint) {
        keys.push((key, endpoint.id.as_str().into()));
    }
    for address in endpoint.ep_iface.addresses() {
        keys.push((schema::claim_key(network, address.addr()), Claim::new(&cluster.this_host.id).value()));
    }

    let removed = schema::removed_key(&cluster.this_host.id);
    for _ in 0..MAX_ATTEMPTS {
        if cluster.store.get(&removed)?.is_some() {
            return Ok(RestoreOutcome::Evicted);
        }
        if let RestoreOutcome::Taken(key) = restore_network_keys(cluster, network)? {
            return Ok(RestoreOutcome::Taken(key));
        }

        let guard = Txn::new().exists(schema::network_key(&network.id)).absent(removed.clone());
        match write_missing(cluster, guard, &keys)? {
            Some(done) => return Ok(done),
            None => std::thread::yield_now(),
        }
    }
    Ok(RestoreOutcome::Taken(schema::endpoint_key(endpoint)))
}

/// Rewrites a network's record, name and VNI keys if its record is missing.
fn restore_network_keys(cluster: &ClusterRecords, network: &Network) -> Result<RestoreOutcome, store::Error> {
    let key = schema::network_key(&network.id);
    for _ in 0..MAX_ATTEMPTS {
        if cluster.store.get(&key)?.is_some() {
            return Ok(RestoreOutcome::Intact);
        }

        let parent = cluster.registry.lock().shared_parent(network);
        let record = Network { in_delete: false, parent, ..network.clone() };
        let mut keys = vec![
            (key.clone(), snapshot::network_record(cluster, &record)),
            (schema::network_name_key(network), network.id.as_str().into()),
        ];
        if let Some(vni) = network.vni {
            keys.push((schema::vni_key(vni), network.id.as_str().into()));
        }

        match write_missing(cluster, Txn::new(), &keys)? {
            Some(RestoreOutcome::Written(revision)) => {
                cluster.registry.lock().networks.set_revision(&network.id, revision);
                tracing::warn!(network = %network.name, "restored missing network record");
                cluster.events.emit(EventKind::NETWORK_ASSERT, network.id.as_str(), network.name.as_str(), &[]);
                return Ok(RestoreOutcome::Written(revision));
            }
            Some(done) => return Ok(done),
            None => std::thread::yield_now(),
        }
    }
    Ok(RestoreOutcome::Taken(key))
}

/// Restores the deleted record of a network that has local endpoints. Logs failures.
pub(crate) fn restore_lost_network(cluster: &ClusterRecords, network: &Network) {
    match restore_network_keys(cluster, network) {
        Ok(RestoreOutcome::Taken(key)) => {
            tracing::error!(
                network = %network.name, key,
                "failed to restore the network record: key belongs to another network"
            );
        }
        Ok(_) => {}
        Err(error) => {
            detection::store_failed(cluster, &error);
            tracing::error!(network = %network.name, %error, "failed to restore the network record; will retry");
        }
    }
}

/// Writes each of `keys` that is missing or whose owner no longer exists. Returns `None` on a write conflict.
fn write_missing(
    cluster: &ClusterRecords,
    guard: Txn,
    keys: &[(String, Vec<u8>)],
) -> Result<Option<RestoreOutcome>, store::Error> {
    let mut txn = guard;
    let mut missing = false;
    for (n, (key, value)) in keys.iter().enumerate() {
        let found = cluster.store.get(key)?;
        let is_claim = key.starts_with(schema::CLAIMS);
        if is_claim && let Some(found) = &found {
            let mut registry = cluster.registry.lock();
            slots::observe(&mut registry, &cluster.this_host.id, found, found.revision);
            let is_held = registry.ledger().get(key).is_some_and(|slot| slot.is_held);
            if is_held && claim_record::belongs_to(&found.value, &cluster.this_host.id) {
                txn = txn.unchanged(key, found.revision);
                continue;
            }
        }

        txn = match found {
            // The first key is the record itself. It contains the ID, so it cannot belong to another object.
            Some(found) if n == 0 || (found.value == *value && !is_claim) => continue,
            Some(found) if has_owner(cluster, &found)? => return Ok(Some(RestoreOutcome::Taken(key.clone()))),
            Some(found) => txn.unchanged(key.clone(), found.revision),
            None => txn.absent(key.clone()),
        };
        txn = txn.put(key.clone(), value.clone());
        missing = true;
    }

    if !missing {
        return Ok(Some(RestoreOutcome::Intact));
    }
    let tickets = slots::tickets(&cluster.registry.lock(), &txn);
    let Some(revision) = access::unless_conflict(cluster.store.commit(txn))? else { return Ok(None) };
    slots::grant(&mut cluster.registry.lock(), tickets, revision);
    Ok(Some(RestoreOutcome::Written(revision)))
}

/// Returns whether a claim, name or VNI key has another owner that still exists.
fn has_owner(cluster: &ClusterRecords, entry: &Entry) -> Result<bool, store::Error> {
    if entry.key.starts_with(schema::CLAIMS) {
        return Ok(Claim::read(&entry.value).is_some_and(|claim| !claim.is_in_ledger_of(&cluster.this_host.id)));
    }

    let owner = &*String::from_utf8_lossy(&entry.value);
    if owner.parse::<EndpointId>().is_ok_and(|id| cluster.registry.lock().obsolete.contains_key(&id)) {
        return Ok(false);
    }
    if cluster.store.get(&format!("{}{owner}/", schema::NETWORKS))?.is_some() {
        return Ok(true);
    }
    let (endpoints, _) = cluster.store.list(schema::ENDPOINTS)?;
    Ok(endpoints.iter().any(|e| e.key.trim_end_matches('/').rsplit('/').next() == Some(owner)))
}

/// Removes an endpoint's record and name, but no claim.
fn release_record(cluster: &ClusterRecords, endpoint: &Endpoint) -> Result<(), store::Error> {
    let txn = Txn::new().delete(schema::endpoint_key(endpoint));
    cluster.store.commit(access::delete_index_keys(&*cluster.store, txn, endpoint)?)?;
    Ok(())
}
