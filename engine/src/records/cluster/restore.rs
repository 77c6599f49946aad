//! Records of this host's endpoints that are missing from the shared store: deleted by hand or by a bug, or lost with
//! the store that they were in. Running traffic is not cut for that: the records are asserted anew.
//!
//! An endpoint is given up in two cases only: another one has its address by now, or this host was removed. Of the
//! latter `host rm` leaves word in the store (`removed-host/<hid>/`), and the host that returns takes it away when it
//! has released everything.

use crate::events::Notice;
use crate::records::Detach;
use crate::records::cluster::ClusterRecords;
use crate::records::cluster::local_copies::{endpoint_record, keep_own};
use crate::records::cluster::outage::store_failed;
use crate::records::cluster::snapshot::network_record;
use crate::registry::reserved_addresses::read_owner;
use crate::{Error, schema};
use model::{Endpoint, EndpointId, ErrorCode, Name, Network};
use store::{Entry, Txn};

/// How often a record is tried that others write at the same time.
const TRIES: usize = 16;

/// How an assertion ended.
#[derive(Debug, PartialEq, Eq)]
enum Asserted {
    /// All of it is there.
    Whole,
    /// It was written, at this revision.
    Written(u64),
    /// Somebody else has this key by right.
    Taken(String),
    /// It is not to be written: this host was removed.
    Removed,
}

/// Something of an endpoint of this host is missing from the store.
pub(crate) fn record_lost(cluster: &ClusterRecords, id: &EndpointId, detach: Detach<'_>) {
    let _guard = cluster.locks.endpoint(id);
    let known = {
        let registry = cluster.registry.lock();
        let told = !registry.endpoints.is_changing(id) && !registry.outbox.is_queued(id);
        registry.endpoint_with_network(id).filter(|_| told)
    };
    let Some((network, endpoint)) = known else { return };
    match assert_endpoint(cluster, &network, endpoint, detach) {
        Ok(true) => cluster.registry.lock().endpoints.set_found(id),
        Ok(false) => cluster.registry.lock().endpoints.set_lost(id),
        Err(error) => {
            if let Error::Store { source, .. } = &error {
                store_failed(cluster, source);
            }
            tracing::error!(endpoint = id.short(), %error, "failed to restore the endpoint record; will retry");
            cluster.registry.lock().endpoints.set_lost(id);
        }
    }
}

/// False: not now.
fn assert_endpoint(
    cluster: &ClusterRecords,
    network: &Network,
    mut endpoint: Endpoint,
    detach: Detach<'_>,
) -> Result<bool, Error> {
    let failed = |error| Error::store("restore endpoint", &endpoint.id)(error);
    let fallback = Name::of_endpoint(&endpoint.id);
    loop {
        match assert_record(cluster, network, &endpoint).map_err(failed)? {
            Asserted::Whole => return Ok(true),
            Asserted::Removed => return Ok(false),
            Asserted::Written(revision) => {
                cluster.registry.lock().endpoints.set_written(&endpoint.id, revision);
                keep_own(cluster, &endpoint).wait().map_err(failed)?;
                tracing::warn!(endpoint = %endpoint.name, "restored missing endpoint record");
                cluster.events.emit(Notice::EndpointAssert, endpoint.id.as_str(), endpoint.name.as_str(), &[]);
                return Ok(true);
            }
            Asserted::Taken(key) if key == schema::endpoint_name_key(&endpoint) && endpoint.name != fallback => {
                tracing::warn!(
                    endpoint = %endpoint.name, new_name = %fallback,
                    "renaming endpoint because its name is in use"
                );
                endpoint.name = fallback.clone();
                if let Some(known) = cluster.registry.lock().endpoints.get_mut(&endpoint.id) {
                    known.name = fallback.clone();
                }
            }
            Asserted::Taken(key) if schema::parse_claim(&key).is_some() => {
                tracing::warn!(
                    endpoint = %endpoint.name, key,
                    "detaching endpoint because its IP address was reassigned"
                );
                // What is left of it; the claims are not its own any more.
                release_record(cluster, &endpoint).map_err(failed)?;
                return detach(&endpoint.id).map(|()| true);
            }
            Asserted::Taken(key) => {
                return Err(Error::Conflict(
                    ErrorCode::StoreConflict,
                    format!("{key} belongs to another owner, but endpoint {} is still running", endpoint.name),
                ));
            }
        }
    }
}

/// Writes what is missing of an endpoint's record, name and claims, and of its network's.
fn assert_record(cluster: &ClusterRecords, network: &Network, endpoint: &Endpoint) -> Result<Asserted, store::Error> {
    let owner = format!("endpoint {}", endpoint.id);
    let mut keys = vec![
        (schema::endpoint_key(endpoint), endpoint_record(cluster, endpoint)),
        (schema::endpoint_name_key(endpoint), endpoint.id.as_str().into()),
    ];
    let claim = |a: ipnet::IpNet| (schema::claim_key(network, a.addr()), owner.clone().into_bytes());
    keys.extend(endpoint.ep_iface.addresses().map(claim));
    let removed = schema::removed_key(&cluster.this_host.id);
    for _ in 0..TRIES {
        if cluster.store.get(&removed)?.is_some() {
            return Ok(Asserted::Removed);
        }
        if let Asserted::Taken(key) = assert_network(cluster, network)? {
            return Ok(Asserted::Taken(key));
        }
        let guard = Txn::new().exists(schema::network_key(&network.id)).absent(removed.clone());
        match write_missing(cluster, guard, &keys)? {
            Some(done) => return Ok(done),
            None => std::thread::yield_now(),
        }
    }
    Ok(Asserted::Taken(schema::endpoint_key(endpoint)))
}

/// Writes what is missing of a network that this host has endpoints on.
fn assert_network(cluster: &ClusterRecords, network: &Network) -> Result<Asserted, store::Error> {
    let key = schema::network_key(&network.id);
    for _ in 0..TRIES {
        if cluster.store.get(&key)?.is_some() {
            return Ok(Asserted::Whole);
        }
        let mut keys = vec![
            (key.clone(), network_record(cluster, &Network { in_delete: false, ..network.clone() })),
            (schema::network_name_key(network), network.id.as_str().into()),
        ];
        keys.extend(network.vni.map(|vni| (schema::vni_key(vni), network.id.as_str().into())));
        match write_missing(cluster, Txn::new(), &keys)? {
            Some(Asserted::Written(revision)) => {
                cluster.registry.lock().networks.set_revision(&network.id, revision);
                tracing::warn!(network = %network.name, "restored missing network record");
                cluster.events.emit(Notice::NetworkAssert, network.id.as_str(), network.name.as_str(), &[]);
                return Ok(Asserted::Written(revision));
            }
            Some(done) => return Ok(done),
            None => std::thread::yield_now(),
        }
    }
    Ok(Asserted::Taken(key))
}

/// A network's record is gone from the store, but this host has endpoints on it.
pub(crate) fn network_lost(cluster: &ClusterRecords, network: &Network) {
    match assert_network(cluster, network) {
        Ok(Asserted::Taken(key)) => {
            tracing::error!(
                network = %network.name, key,
                "failed to restore the network record: key belongs to another network"
            );
        }
        Ok(_) => {}
        Err(error) => {
            store_failed(cluster, &error);
            tracing::error!(network = %network.name, %error, "failed to restore the network record; will retry");
        }
    }
}

/// Writes those of these keys that are missing, and those whose owner is gone. None: somebody was quicker.
fn write_missing(
    cluster: &ClusterRecords,
    guard: Txn,
    keys: &[(String, Vec<u8>)],
) -> Result<Option<Asserted>, store::Error> {
    let (mut txn, mut missing) = (guard, false);
    for (n, (key, value)) in keys.iter().enumerate() {
        txn = match cluster.store.get(key)? {
            // The first is the record itself: whoever wrote it, it is this one's.
            Some(found) if n == 0 || found.value == *value => continue,
            Some(found) if has_owner(cluster, &found)? => return Ok(Some(Asserted::Taken(key.clone()))),
            Some(found) => txn.unchanged(key.clone(), found.revision),
            None => txn.absent(key.clone()),
        };
        txn = txn.put(key.clone(), value.clone());
        missing = true;
    }
    if !missing {
        return Ok(Some(Asserted::Whole));
    }
    match cluster.store.commit(txn) {
        Ok(commit) => Ok(Some(Asserted::Written(commit.revision))),
        Err(error) if error.is_conflict() => Ok(None),
        Err(error) => Err(error),
    }
}

/// Whether the record that a claim, a name or a VNI stands for is there.
fn has_owner(cluster: &ClusterRecords, entry: &Entry) -> Result<bool, store::Error> {
    if cluster.registry.lock().outbox.is_departed(entry) {
        // It left already; the store is still to receive that.
        return Ok(false);
    }
    if read_owner(&entry.value).is_some() {
        return Ok(true);
    }
    let text = String::from_utf8_lossy(&entry.value);
    let owner = text.rsplit(' ').next().unwrap_or_default();
    if cluster.store.get(&format!("{}{owner}/", schema::NETWORKS))?.is_some() {
        return Ok(true);
    }
    let (endpoints, _) = cluster.store.list(schema::ENDPOINTS)?;
    Ok(endpoints.iter().any(|e| e.key.trim_end_matches('/').rsplit('/').next() == Some(owner)))
}

/// Removes an endpoint's record and name, but no claim.
fn release_record(cluster: &ClusterRecords, endpoint: &Endpoint) -> Result<(), store::Error> {
    let mut txn = Txn::new().delete(schema::endpoint_key(endpoint));
    let name = schema::endpoint_name_key(endpoint);
    if let Some(found) = cluster.store.get(&name)?.filter(|e| e.value == endpoint.id.as_str().as_bytes()) {
        txn = txn.unchanged(name.clone(), found.revision).delete(name);
    }
    cluster.store.commit(txn).map(drop)
}
