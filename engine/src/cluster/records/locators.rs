//! Updates the underlay address (`locator`) in this host's endpoint records.
//!
//! Hosts prefer the address in the host record. The locator matches libnetwork's format, for tools that read the store.

use std::net::IpAddr;

use model::Endpoint;
use store::Txn;

use crate::cluster::outage::local_copies;
use crate::cluster::records::ClusterRecords;
use crate::schema;
use crate::schema::{access, rewrite};

/// Maximum number of records rewritten per call, to avoid stalling the store watcher.
const BATCH_SIZE: usize = 64;

/// Rewrites one batch of the endpoint records whose locator differs from this host's underlay address.
pub(crate) fn renew(cluster: &ClusterRecords) -> Result<(), store::Error> {
    let Some(vtep) = cluster.this_host.vtep() else { return Ok(()) };
    let outdated: Vec<Endpoint> = {
        let registry = cluster.registry.lock();
        let endpoints = &registry.endpoints;
        endpoints
            .values()
            .filter(|endpoint| endpoints.written(&endpoint.id).is_some() && !endpoints.is_changing(&endpoint.id))
            .filter(|endpoint| endpoint.locator != Some(vtep))
            .take(BATCH_SIZE)
            .cloned()
            .collect()
    };

    for endpoint in outdated {
        renew_locator(cluster, endpoint, vtep)?;
    }
    Ok(())
}

fn renew_locator(cluster: &ClusterRecords, mut endpoint: Endpoint, vtep: IpAddr) -> Result<(), store::Error> {
    let Some(_lock) = cluster.locks.try_endpoint(&endpoint.id) else { return Ok(()) };
    // Skip a missing record, because the restore step writes it with the new address. The next call retries a record
    // that was modified concurrently.
    let Some(stored) = cluster.store.get(&schema::endpoint_key(&endpoint))? else { return Ok(()) };

    endpoint.locator = Some(vtep);
    let record = rewrite::rewritten(&stored.value, local_copies::stored_endpoint(&endpoint).as_ref());
    let txn = Txn::new().unchanged(stored.key.clone(), stored.revision).put(stored.key, record);
    let Some(revision) = access::unless_conflict(cluster.store.commit(txn))? else { return Ok(()) };

    local_copies::save_local_copy(cluster, &endpoint).wait()?;
    let mut registry = cluster.registry.lock();
    if let Some(known) = registry.endpoints.get_mut(&endpoint.id) {
        known.locator = Some(vtep);
        registry.endpoints.set_written(&endpoint.id, revision);
    }
    Ok(())
}
