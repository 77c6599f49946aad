//! Switches this host's records and interfaces to the ID of a merged network.
//!
//! That takes many transactions, so the first one writes `merged/<old ID>/` with the new ID. Until an engine has
//! deleted that record, every start repeats the steps, even if the join has failed in the meantime.

use model::{NetworkId, Runtime};
use store::{Entry, Store, Txn};

use crate::cluster::merge::Merge;
use crate::docker::binding;
use crate::networks::local_parent;
use crate::registry::runtime_networks;
use crate::registry::runtime_networks::DEFAULT_POOLS_LABEL;
use crate::registry::runtimes::{Binding, DOCKER_NAME_LABEL};
use crate::schema::{MERGED, access, merged};
use crate::{Error, schema};

/// Records the switch, and saves what only this host's record of the network says. [`rename_records`] must follow.
pub(in crate::cluster) fn begin(local: &dyn Store, Merge { own, merged }: &Merge) -> Result<(), Error> {
    let mut txn = Txn::new().put(merged::key(&own.id), merged.id.as_str());
    txn = local_parent::pin(local, txn, own)?;

    if let Some(id) = own.labels.get(&Runtime::Docker.network_label())
        && local.get(&binding::key(id)).map_err(Error::store("read", binding::PREFIX))?.is_none()
    {
        let bound = Binding {
            name: own.labels.get(DOCKER_NAME_LABEL).and_then(|name| model::Container::field(name)),
            placeholders: runtime_networks::listed_pools(own, DEFAULT_POOLS_LABEL),
            ..Binding::new(Runtime::Docker, id, &own.id)
        };
        txn = txn.put(binding::key(id), schema::json(&bound));
    }
    access::commit_to(local, "merge network", &own.name, txn)
}

/// Returns `entry` with the ID `new` in place of `old`.
///
/// An ID is too long to occur by chance, so replacing its text covers every kind of record, including future ones.
pub(in crate::cluster) fn renamed(entry: &Entry, old: &NetworkId, new: &NetworkId) -> Entry {
    let value = match str::from_utf8(&entry.value) {
        Ok(text) => text.replace(old.as_str(), new.as_str()).into_bytes(),
        Err(_) => entry.value.clone(),
    };
    Entry { key: entry.key.replace(old.as_str(), new.as_str()), value, revision: entry.revision }
}

/// Replaces the old IDs in the embedded store. Call this before reading any other record.
pub(crate) fn rename_records(local: &dyn Store) -> Result<(), Error> {
    for (old, new) in merged::pending(local)? {
        for before in local.list("").map_err(Error::store("list", "the records"))?.0 {
            let after = renamed(&before, &old, &new);
            if after == before || before.key.starts_with(MERGED) {
                continue;
            }

            let mut txn = Txn::new().put(&after.key, after.value);
            if after.key != before.key {
                txn = txn.delete(&before.key);
            }
            access::commit_to(local, "update", &before.key, txn)?;
        }
    }
    Ok(())
}
