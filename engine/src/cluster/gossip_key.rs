//! Generates the key that authenticates gossip.
//!
//! Every client that can read the shared store is trusted with it. Each host also caches it in its snapshot, so gossip
//! works after a restart during a store outage.

use store::{Entry, Txn};

use crate::cluster::records::ClusterRecords;
use crate::schema::access;
use crate::{Error, schema, system};

/// Adds a random gossip key to `txn`. Hosts adopt it through their store watch.
pub(crate) fn put_new_gossip_key(txn: Txn) -> Result<Txn, Error> {
    let text: String = system::entropy::<32>()?.iter().map(|byte| format!("{byte:02x}")).collect();
    Ok(txn.put(schema::GOSSIP_KEY, text))
}

/// Generates the gossip key unless `entries` contains one, or the cluster is managed and has no gossip. If several
/// hosts race, all use the first key committed.
pub(crate) fn ensure_gossip_key(cluster: &ClusterRecords, entries: &[Entry]) -> Result<(), store::Error> {
    if cluster.config.is_managed || entries.iter().any(|entry| entry.key == schema::GOSSIP_KEY) {
        return Ok(());
    }

    let Ok(txn) = put_new_gossip_key(Txn::new().absent(schema::GOSSIP_KEY)) else { return Ok(()) };
    access::unless_conflict(cluster.store.commit(txn))?;
    if let Some(entry) = cluster.store.get(schema::GOSSIP_KEY)? {
        cluster.registry.lock().sync.put_gossip_key(&entry.value);
    }
    Ok(())
}
