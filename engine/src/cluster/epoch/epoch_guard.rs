//! Wraps the shared store so that no transaction succeeds on a store that was restored or replaced.
//!
//! The conditions are part of the transaction, so they also hold if this host has not noticed the change yet.

use std::sync::Arc;

use model::HostId;
use store::{Change, Error, Layer, Pending, Store, Txn};

use crate::cluster::epoch::epoch_keys::{CURRENT, LAST_WRITE};
use crate::cluster::epoch::remembered::EpochState;
use crate::cluster::epoch::{epoch_keys, remembered};
use crate::schema;
use crate::schema::MAX_SHARED_OPERATIONS;

#[derive(Debug)]
struct Guard {
    epoch: Arc<EpochState>,
    /// This host's key under `host-epoch/`.
    host_key: String,
}

/// Makes the transactions on `store` conditional on the epoch that this host knows.
pub(crate) fn wrap(store: Arc<dyn Store>, epoch: &Arc<EpochState>, host: &HostId) -> Arc<dyn Store> {
    Guard { epoch: Arc::clone(epoch), host_key: epoch_keys::host_key(host) }.wrap(store)
}

fn is_allocation(change: &Change) -> bool {
    [schema::CLAIMS, schema::ENDPOINTS, schema::NETWORKS].iter().any(|prefix| change.key().starts_with(prefix))
}

impl Layer for Guard {
    fn submit(&self, store: &Arc<dyn Store>, txn: Txn) -> Pending {
        let allocates = txn.changes.iter().any(is_allocation);
        let starts_epoch = txn.changes.iter().any(|change| change.key() == CURRENT);

        let state = self.epoch.lock();
        let known = if starts_epoch { None } else { state.known.as_ref() };
        let Some(known) = known else {
            drop(state);
            // Without a known epoch, no condition keeps the transaction out of a store in another format.
            return match epoch_keys::check_store_format(&**store) {
                Ok(()) => store.submit(txn),
                Err(error) => Pending::ready(Err(error)),
            };
        };

        let is_held = !known.synced && state.resyncing != Some(std::thread::current().id());
        if known.announced.is_some() || (allocates && is_held) {
            return Pending::ready(Err(remembered::epoch_changed("write")));
        }
        let progress = known.progress;
        let confirmed = known.synced || state.has_confirmed;
        drop(state);

        if txn.conditions.len() + txn.changes.len() > MAX_SHARED_OPERATIONS {
            let reason = format!("more than {MAX_SHARED_OPERATIONS} operations");
            return Pending::ready(Err(Error::Invalid { object: "transaction".into(), reason }));
        }

        // The first failed condition is reported, and a restore explains any other conflict.
        let mut guarded = Txn::new().unchanged(CURRENT, progress.created).not_older(LAST_WRITE, progress.last_write);
        guarded.conditions.extend(txn.conditions);
        guarded.changes = txn.changes;
        if allocates {
            guarded = guarded.put(LAST_WRITE, progress.id.to_string());
            guarded = guarded.put(&self.host_key, epoch_keys::host_value(progress.id, confirmed));
        }

        let epoch = Arc::clone(&self.epoch);
        store.submit(guarded).then(move |outcome| match outcome {
            Err(Error::Conflict { condition, .. }) if [CURRENT, LAST_WRITE].contains(&condition.key()) => {
                Err(remembered::epoch_changed("write"))
            }
            Ok(commit) if allocates => {
                epoch.update(progress.id, |known| {
                    known.progress.last_write = known.progress.last_write.max(commit.revision);
                    known.own_write = known.own_write.max(commit.revision);
                });
                Ok(commit)
            }
            outcome => outcome,
        })
    }
}
