//! Remembers the shared store's epoch and how far the store has come in it. See [`crate::cluster::epoch::epoch_keys`].

use std::collections::BTreeSet;
use std::thread::ThreadId;

use model::HostId;
use parking_lot::{Mutex, MutexGuard};
use store::{Store, Txn};

use crate::cluster::epoch::epoch_keys::{KNOWN, KnownEpoch, LAST_WRITE};
use crate::schema;

/// The name of the gossip event that announces an epoch. Its payload is `<cluster> <number> <id>`.
pub(crate) const ANNOUNCEMENT: &str = "store-epoch";
/// The largest plausible distance to an announced epoch. The limit keeps an announcement from using up all numbers.
const MAX_ANNOUNCED_STEP: u32 = 1000;

/// This host's knowledge of the epoch. No other lock is taken while its lock is held.
#[derive(Debug, Default)]
pub(crate) struct EpochState(Mutex<Inner>);

#[derive(Debug, Default)]
pub(crate) struct Inner {
    /// `None` until this host first reaches a shared store.
    pub(crate) known: Option<KnownEpoch>,
    /// The hosts that had not rewritten their records when the epoch was opened, and have not done so since.
    pub(crate) late: BTreeSet<HostId>,
    /// The thread that is rewriting this host's records. Only it may change allocations.
    pub(crate) resyncing: Option<ThreadId>,
    /// Whether that thread has rewritten all records, and is only waiting for the other hosts.
    pub(crate) has_confirmed: bool,
    /// The value in the local store.
    saved: Option<KnownEpoch>,
}

impl EpochState {
    /// Loads the state from the local store. An invalid record counts as missing, like on a host that is new.
    pub(crate) fn load(local: &dyn Store) -> Result<Self, store::Error> {
        let known: Option<KnownEpoch> = local.get(KNOWN)?.and_then(|entry| schema::read(KNOWN, &entry.value).ok());
        Ok(Self(Mutex::new(Inner { saved: known.clone(), known, ..Inner::default() })))
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, Inner> {
        self.0.lock()
    }

    pub(crate) fn known(&self) -> Option<KnownEpoch> {
        self.lock().known.clone()
    }

    /// Returns the ID of the epoch, or 0 if there is none yet.
    pub(crate) fn id(&self) -> u64 {
        self.lock().known.as_ref().map_or(0, |known| known.epoch.id)
    }

    /// Changes the known epoch, unless this host has left the epoch `id`.
    pub(crate) fn update(&self, id: u64, change: impl FnOnce(&mut KnownEpoch)) {
        if let Some(known) = self.lock().known.as_mut().filter(|known| known.epoch.id == id) {
            change(known);
        }
    }

    /// Writes the state to the local store if it has changed.
    pub(crate) fn save(&self, local: &dyn Store) -> Result<(), store::Error> {
        let state = self.lock();
        if state.known == state.saved {
            return Ok(());
        }
        let Some(known) = state.known.clone() else { return Ok(()) };

        // Submit under the lock, so that an older state cannot overwrite a newer one.
        let pending = local.submit(Txn::new().put(KNOWN, schema::json(&known)));
        drop(state);

        pending.wait()?;
        self.lock().saved = Some(known);
        Ok(())
    }

    pub(crate) fn is_resyncing_thread(&self) -> bool {
        self.lock().resyncing == Some(std::thread::current().id())
    }

    /// Reads the store's last write and remembers it. Returns `false` if the store has gone back or has another epoch.
    pub(crate) fn follow(&self, store: &dyn Store) -> Result<bool, store::Error> {
        // Take the expectation first, because a concurrent commit can raise it above the response.
        let Some(KnownEpoch { progress: expected, .. }) = self.known() else { return Ok(true) };
        let Some(found) = store.get(LAST_WRITE)? else { return Ok(false) };
        if found.value != expected.id.to_string().as_bytes() || found.revision < expected.last_write {
            return Ok(false);
        }

        self.update(expected.id, |known| known.progress.last_write = known.progress.last_write.max(found.revision));
        Ok(true)
    }

    /// Returns the payload that tells hosts on an earlier store about this epoch. The first epoch needs none.
    pub(crate) fn announcement(&self) -> Option<String> {
        let epoch = self.known()?.epoch;
        (epoch.number > 1).then(|| format!("{} {} {}", epoch.cluster, epoch.number, epoch.id))
    }

    /// Records an authenticated announcement, and returns whether it is the first one of a later epoch.
    ///
    /// A replay is harmless, because an epoch that has ended never becomes current again.
    pub(crate) fn receive(&self, payload: &[u8]) -> bool {
        let mut state = self.lock();
        let Some((cluster, number, id)) = parse_announcement(payload) else { return false };
        let Some(known) = &mut state.known else { return false };

        let is_later = (number, id) > known.epoch.rank() && Some((number, id)) > known.announced;
        let is_plausible = number.saturating_sub(known.epoch.number) <= MAX_ANNOUNCED_STEP;
        let is_update = cluster == known.epoch.cluster && is_later && is_plausible;
        if is_update {
            known.announced = Some((number, id));
        }
        is_update
    }
}

/// Parses the cluster, number and ID of an announced epoch.
fn parse_announcement(payload: &[u8]) -> Option<(u64, u32, u64)> {
    let text = String::from_utf8_lossy(payload);
    let mut fields = text.split_ascii_whitespace();
    let cluster = fields.next()?.parse().ok()?;
    let number = fields.next()?.parse().ok()?;
    let id = fields.next()?.parse().ok()?;
    Some((cluster, number, id))
}

/// Returns the error of an operation that was not performed because the store is not in the expected epoch.
pub(crate) fn epoch_changed(operation: &'static str) -> store::Error {
    store::Error::Unavailable {
        operation,
        object: "records".into(),
        reason: "the store was restored or replaced".into(),
    }
}
