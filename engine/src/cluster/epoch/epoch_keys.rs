//! The keys that identify a shared store and show whether it has lost writes.
//!
//! A store's revision does not reveal a restore, because `etcdutl snapshot restore --bump-revision` and Consul both
//! continue at a higher one. The revision of a key that is never deleted does: it goes back. Every transaction that
//! changes an allocation therefore also rewrites [`LAST_WRITE`] and its host's key under [`HOST_EPOCHS`]. No host
//! watches these keys.

use model::{HostId, Network, Timestamp};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use store::{Entry, Store, Txn};

use crate::schema::NETWORKS;

/// Prefix of the keys that every host watches.
pub(crate) const PREFIX: &str = "epoch/";
/// The store's [`Epoch`]. It is written once per epoch.
pub(crate) const CURRENT: &str = "epoch/current/";
/// Exists once hosts may allocate in the current epoch. The value lists the hosts that have not resynchronized yet.
pub(crate) const OPEN: &str = "epoch/open/";
/// An operator's request to start a new epoch.
pub(crate) const PROMOTE: &str = "epoch/promote/";
/// Rewritten with every allocation in the cluster. The value is the ID of the epoch.
pub(crate) const LAST_WRITE: &str = "last-write/";
/// Prefix of the keys that are rewritten with every allocation of one host. See [`host_value`].
pub(crate) const HOST_EPOCHS: &str = "host-epoch/";
/// Local store key of the [`KnownEpoch`].
pub(crate) const KNOWN: &str = "known-epoch/";

/// A period in which a store has lost no write. Each restore starts a new epoch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Epoch {
    /// The [`store::FORMAT`] of the store's records.
    pub(crate) format: u64,
    /// A random ID that all epochs of a cluster share.
    pub(crate) cluster: u64,
    pub(crate) number: u32,
    /// A random ID, which distinguishes two copies that were restored independently.
    pub(crate) id: u64,
    pub(crate) started: Timestamp,
    /// Whether an operator asked for this epoch.
    pub(crate) promoted: bool,
    /// The most recent earlier epochs, oldest first.
    pub(crate) replaced: Vec<Progress>,
}

/// An epoch's number and ID. Of two stores, the one with the higher rank is the current one.
pub(crate) type Rank = (u32, u64);

impl Epoch {
    pub(crate) fn rank(&self) -> Rank {
        (self.number, self.id)
    }
}

/// How far a store has come in an epoch. A copy that is behind in any respect was restored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Progress {
    /// The ID of the epoch.
    pub(crate) id: u64,
    /// The revision of [`CURRENT`]. It changes if the keys are copied to another store.
    pub(crate) created: u64,
    /// The revision of [`LAST_WRITE`].
    pub(crate) last_write: u64,
    /// The revision of the store, or 0 if it is unknown.
    pub(crate) revision: u64,
}

impl Progress {
    /// Returns whether a store at this point has every write that it had at `earlier`.
    pub(crate) fn includes(&self, earlier: &Self) -> bool {
        self.id == earlier.id
            && self.created == earlier.created
            && self.last_write >= earlier.last_write
            && self.revision >= earlier.revision
    }
}

/// The latest epoch that this host has entered.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KnownEpoch {
    pub(crate) epoch: Epoch,
    pub(crate) progress: Progress,
    /// The revision of this host's key under [`HOST_EPOCHS`], or 0 if it has none.
    pub(crate) own_write: u64,
    /// Whether this host has finished rewriting its records in this epoch.
    pub(crate) synced: bool,
    /// A later epoch that another host has announced.
    pub(crate) announced: Option<Rank>,
}

pub(crate) fn host_key(host: &HostId) -> String {
    format!("{HOST_EPOCHS}{host}/")
}

/// Returns the value of a host's key. A host *confirms* that all its records in the store describe running endpoints.
pub(crate) fn host_value(epoch: u64, confirmed: bool) -> String {
    if confirmed { epoch.to_string() } else { format!("{epoch} resyncing") }
}

/// Asks the hosts to accept `store` as their current store, and to refuse all other copies of it from then on.
///
/// # Errors
/// Fails if the store cannot be written, or is in another format.
pub fn promote_store(store: &dyn Store) -> Result<(), store::Error> {
    check_store_format(store)?;
    store.commit(Txn::new().put(PROMOTE, ""))?;
    Ok(())
}

/// Checks that `store` is empty or has records in the format of this version.
///
/// # Errors
/// Fails if the store cannot be read, or is in another format.
pub fn check_store_format(store: &dyn Store) -> Result<(), store::Error> {
    store::check_format("the store", store_format(store)?)
}

fn store_format(store: &dyn Store) -> Result<u64, store::Error> {
    if let Some(epoch) = store.get(CURRENT)?
        && number_field(&epoch, "id").is_some()
    {
        // Format 1 had no marker.
        return Ok(number_field(&epoch, "format").unwrap_or(1));
    }

    // An import writes no epoch.
    let (networks, _) = store.list(NETWORKS)?;
    let has_old_network = networks
        .iter()
        .filter_map(|network| number_field(network, "schema"))
        .any(|schema| schema < u64::from(Network::SCHEMA));
    Ok(if has_old_network { 1 } else { store::FORMAT })
}

/// Reads a numeric field from a JSON record in any format.
fn number_field(entry: &Entry, field: &str) -> Option<u64> {
    let record: Value = serde_json::from_slice(&entry.value).ok()?;
    record[field].as_u64()
}
