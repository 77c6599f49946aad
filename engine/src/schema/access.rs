//! Typed reads and writes that work on any store.

use model::{Endpoint, Network};
use serde::Serialize;
use serde::de::DeserializeOwned;
use store::{Commit, Entry, Store, Txn};

use crate::schema::{ownership, rewrite, validate};
use crate::{Error, schema};

/// Commits `txn`. The error reads "failed to `operation` `object`".
pub(crate) fn commit_to(
    store: &dyn Store,
    operation: &'static str,
    object: impl ToString,
    txn: Txn,
) -> Result<(), Error> {
    store.commit(txn).map_err(Error::store(operation, object))?;
    Ok(())
}

/// Returns the revision of a commit, or `None` if one of its conditions failed.
pub(crate) fn unless_conflict(outcome: Result<Commit, store::Error>) -> Result<Option<u64>, store::Error> {
    match outcome {
        Ok(commit) => Ok(Some(commit.revision)),
        Err(error) if error.is_conflict() => Ok(None),
        Err(error) => Err(error),
    }
}

/// Serializes `record`, preserving the unknown fields of the value currently stored at `key`.
pub(crate) fn merged_record<T: Serialize + DeserializeOwned>(store: &dyn Store, key: &str, record: &T) -> Vec<u8> {
    match store.get(key) {
        Ok(Some(stored)) => rewrite::rewritten(&stored.value, record),
        _ => schema::json(record),
    }
}

/// Lists the stored networks, skipping invalid records.
pub(crate) fn stored_networks(store: &dyn Store) -> Result<Vec<Network>, Error> {
    let (entries, _) = store.list(schema::NETWORKS).map_err(Error::store("list", schema::NETWORKS))?;
    Ok(entries.iter().filter_map(|entry| validate::network(&entry.key, &entry.value).ok()).collect())
}

/// Lists the stored endpoints, skipping invalid records.
pub(crate) fn stored_endpoints(store: &dyn Store) -> Result<Vec<Endpoint>, Error> {
    let (entries, _) = store.list(schema::ENDPOINTS).map_err(Error::store("list", schema::ENDPOINTS))?;
    Ok(entries.iter().filter_map(|entry| validate::endpoint(&entry.key, &entry.value).ok()).collect())
}

/// Extends `txn` to delete the unchanged `record` of `endpoint`, and its name unless another endpoint has taken that.
pub(crate) fn delete_stored_endpoint(
    store: &dyn Store,
    txn: Txn,
    endpoint: &Endpoint,
    record: &Entry,
) -> Result<Txn, store::Error> {
    delete_index_keys(store, txn.unchanged(&record.key, record.revision).delete(&record.key), endpoint)
}

/// Extends `txn` to delete the keys of the name and the MAC address of `endpoint`, if they still refer to it.
pub(crate) fn delete_index_keys(store: &dyn Store, mut txn: Txn, endpoint: &Endpoint) -> Result<Txn, store::Error> {
    let mac = endpoint.ep_iface.mac.map(|mac| ownership::mac_key(&endpoint.network, mac));
    for key in [schema::endpoint_name_key(endpoint)].into_iter().chain(mac) {
        if let Some(index) = store.get(&key)?
            && index.value == endpoint.id.as_str().as_bytes()
        {
            txn = txn.unchanged(&key, index.revision).delete(key);
        }
    }
    Ok(txn)
}

/// The key of the choices of `trunkline expose` in the embedded store. They concern only this host.
pub(crate) const EXPOSE_CHOICES: &str = "expose/";

/// Reads the choices of `trunkline expose` from the embedded store.
pub(crate) fn expose_choices(local: &dyn Store) -> Result<expose::Choices, Error> {
    match local.get(EXPOSE_CHOICES).map_err(Error::store("read", EXPOSE_CHOICES))? {
        Some(entry) => super::read(EXPOSE_CHOICES, &entry.value),
        None => Ok(expose::Choices::default()),
    }
}
