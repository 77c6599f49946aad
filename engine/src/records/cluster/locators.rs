//! An endpoint's record names its host's address on the underlay (`locator`), as libnetwork's records do. Hosts go by
//! the host's own record; the address in its endpoints' records follows it, for those who read the store.

use crate::records::cluster::ClusterRecords;
use crate::records::cluster::local_copies::{keep_own, stored_endpoint};
use crate::schema;
use crate::schema::rewrite::rewritten;
use model::Endpoint;
use std::net::IpAddr;
use store::Txn;

/// How many records are rewritten in one go: the thread that follows the store has other things to do.
const AT_ONCE: usize = 64;

/// After this host got another address: brings the records of its endpoints up to date, some at a time.
pub(crate) fn renew_locators(cluster: &ClusterRecords) -> Result<(), store::Error> {
    let Some(vtep) = cluster.this_host.vtep() else { return Ok(()) };
    let outdated: Vec<Endpoint> = {
        let registry = cluster.registry.lock();
        let recorded = |e: &&Endpoint| {
            registry.endpoints.written(&e.id).is_some()
                && !registry.endpoints.is_changing(&e.id)
                && e.locator != Some(vtep)
        };
        registry.endpoints.values().filter(recorded).take(AT_ONCE).cloned().collect()
    };
    outdated.into_iter().try_for_each(|endpoint| renew_locator(cluster, endpoint, vtep))
}

fn renew_locator(cluster: &ClusterRecords, mut endpoint: Endpoint, vtep: IpAddr) -> Result<(), store::Error> {
    let Some(_lock) = cluster.locks.try_endpoint(&endpoint.id) else { return Ok(()) };
    // One that is missing is written again with this address, and one that changes meanwhile has its turn later.
    let Some(stored) = cluster.store.get(&schema::endpoint_key(&endpoint))? else { return Ok(()) };
    endpoint.locator = Some(vtep);
    let record = rewritten(&stored.value, stored_endpoint(&endpoint).as_ref());
    let txn = Txn::new().unchanged(stored.key.clone(), stored.revision).put(stored.key, record);
    let revision = match cluster.store.commit(txn) {
        Ok(commit) => commit.revision,
        Err(error) if error.is_conflict() => return Ok(()),
        Err(error) => return Err(error),
    };
    keep_own(cluster, &endpoint).wait()?;
    let mut registry = cluster.registry.lock();
    if let Some(known) = registry.endpoints.get_mut(&endpoint.id) {
        known.locator = Some(vtep);
        registry.endpoints.set_written(&endpoint.id, revision);
    }
    Ok(())
}
