//! Creates the key that authenticates gossip between hosts.
//!
//! Every client that can read the shared store is trusted with the key. Each host also caches it in its snapshot, so
//! gossip works after a restart during a store outage.

use crate::records::cluster::ClusterRecords;
use crate::schema;
use crate::system::entropy;
use store::{Entry, Txn};

/// Generates the gossip key unless `entries` contains one. If several hosts race, all use the first key committed.
pub(crate) fn ensure_gossip_key(cluster: &ClusterRecords, entries: &[Entry]) -> Result<(), store::Error> {
    if entries.iter().any(|entry| entry.key == schema::GOSSIP_KEY) {
        return Ok(());
    }
    let Ok(bytes) = entropy::<32>() else { return Ok(()) };
    let text: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    let txn = Txn::new().absent(schema::GOSSIP_KEY).put(schema::GOSSIP_KEY, text);
    match cluster.store.commit(txn) {
        Err(error) if !error.is_conflict() => return Err(error),
        _ => {}
    }
    if let Some(entry) = cluster.store.get(schema::GOSSIP_KEY)? {
        cluster.registry.lock().sync.put_gossip_key(&entry.value);
    }
    Ok(())
}
