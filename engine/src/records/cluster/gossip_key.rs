//! The key by which the hosts of a shared store know each other's gossip: whoever can read the store is trusted with
//! it. The first host makes it; each has it in its last view of the store, too, so also when it starts without the
//! store.

use crate::records::cluster::ClusterRecords;
use crate::registry::apply;
use crate::schema;
use crate::system::entropy;
use store::{Entry, Txn};

/// Makes the key if it is not among these entries. Of several hosts that do so the first one's stands.
pub(crate) fn make_gossip_key(cluster: &ClusterRecords, entries: &[Entry]) -> Result<(), store::Error> {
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
        apply::put_gossip_key(&mut cluster.registry.lock(), &entry.value);
    }
    Ok(())
}
