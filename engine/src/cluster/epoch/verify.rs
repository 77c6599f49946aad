//! Verifies the shared store's epoch before each listing, and starts a new epoch if the store was restored.

use std::collections::BTreeSet;

use ledger::Input;
use model::HostId;
use store::{Entry, Txn};

use crate::cluster::epoch::epoch_keys::{CURRENT, Epoch, KnownEpoch, LAST_WRITE, OPEN, PROMOTE, Progress};
use crate::cluster::epoch::remembered::ANNOUNCEMENT;
use crate::cluster::epoch::verdict::{Stored, Verdict};
use crate::cluster::epoch::{epoch_keys, remembered, verdict};
use crate::cluster::outage::detection;
use crate::cluster::records::ClusterRecords;
use crate::cluster::sync::watch_scope::Listed;
use crate::context::Context;
use crate::error::outage::{Cause, Outage};
use crate::schema::access;
use crate::{schema, system};

/// Number of earlier epochs whose backups are recognized. A backup from before them must be promoted.
const MAX_REPLACED: usize = 8;
/// Maximum number of attempts to start an epoch while other hosts do the same.
const MAX_ATTEMPTS: usize = 8;

/// How this host can use the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::cluster) enum EpochStatus {
    Current,
    /// This host must rewrite its records first.
    NeedsResync,
    /// The store must not be used.
    Stale,
}

/// The keys under `epoch/`, and what they mean for this host.
struct Reading {
    entries: Vec<Entry>,
    stored: Stored,
}

impl Reading {
    fn entry(&self, key: &str) -> Option<&Entry> {
        self.entries.iter().find(|entry| entry.key == key)
    }
}

fn read_store(cx: &Context) -> Result<Reading, store::Error> {
    let own_write = cx.store.get(&epoch_keys::host_key(&cx.this_host.id))?.map(|entry| entry.revision);
    let last_write = cx.store.get(LAST_WRITE)?;
    let knows_networks = cx.registry.lock().addresses.revision.is_some();
    let is_wiped = knows_networks && cx.store.get(schema::ADDRESS_SPACE)?.is_none();

    // Read the epoch last. If another host starts one meanwhile, the values above are not compared with the old one.
    let (entries, revision) = cx.store.list(epoch_keys::PREFIX)?;
    let epoch = entries.iter().find(|entry| entry.key == CURRENT).and_then(|entry| {
        let epoch: Epoch = schema::read(CURRENT, &entry.value).ok()?;
        let last_write = last_write.filter(|found| found.value == epoch.id.to_string().as_bytes());
        let last_write = last_write.map_or(0, |found| found.revision);
        let progress = Progress { id: epoch.id, created: entry.revision, last_write, revision };
        Some((epoch, progress))
    });
    let is_promoted = entries.iter().any(|entry| entry.key == PROMOTE);
    Ok(Reading { entries, stored: Stored { epoch, own_write, is_promoted, is_wiped } })
}

/// Compares the store with what this host remembers, and enters or starts the epoch that follows from that.
///
/// Fails while the store is unreachable, full or in another format.
pub(in crate::cluster) fn verify_epoch(cx: &Context, cluster: &ClusterRecords) -> Result<EpochStatus, store::Error> {
    if cluster.reachability.cause() == Some(Cause::Full)
        && let Some(servers) = cx.store.maintenance()
    {
        servers.check_space()?;
    }
    epoch_keys::check_store_format(&*cx.store)?;

    for _ in 0..MAX_ATTEMPTS {
        // Take the expectation first, because a concurrent commit can raise it above the responses.
        let known = cluster.epoch.known();
        let reading = read_store(cx)?;
        let verdict = verdict::classify(known.as_ref(), &reading.stored);
        match (verdict, &reading.stored.epoch) {
            (Verdict::Stale, Some((epoch, _))) => return Ok(reject_store(cx, cluster, known.as_ref(), epoch)),
            (Verdict::Intact | Verdict::Join | Verdict::Follow, Some((epoch, progress))) => {
                return enter_epoch(cx, cluster, &reading, verdict, epoch, *progress);
            }
            _ => start_epoch(cx, cluster, known.as_ref(), &reading, verdict == Verdict::New)?,
        }
    }
    Err(remembered::epoch_changed("read"))
}

fn reject_store(cx: &Context, cluster: &ClusterRecords, known: Option<&KnownEpoch>, stored: &Epoch) -> EpochStatus {
    let reason = format!("it is in epoch {}, and a restored copy is in epoch {}", stored.number, latest_number(known));
    detection::set_outage(cluster, Outage::new(Cause::Stale, reason));
    // The list of servers may include both the old and the new ones.
    if let Some(servers) = cx.store.maintenance() {
        servers.switch_server();
    }
    EpochStatus::Stale
}

fn latest_number(known: Option<&KnownEpoch>) -> u32 {
    known.map_or(0, |known| known.announced.map_or(0, |(number, _)| number).max(known.epoch.number))
}

fn enter_epoch(
    cx: &Context,
    cluster: &ClusterRecords,
    reading: &Reading,
    verdict: Verdict,
    epoch: &Epoch,
    progress: Progress,
) -> Result<EpochStatus, store::Error> {
    let late = reading.entry(OPEN).map(late_hosts);
    let is_expected = late.as_ref().is_none_or(|late| late.contains(&cx.this_host.id));
    if verdict != Verdict::Intact {
        // The first listing of an epoch cannot be compared with the revisions of another store.
        let is_first_epoch = cluster.epoch.known().is_none() && epoch.number == 1;
        if !is_first_epoch {
            cx.registry.lock().sync.revision = 0;
            cx.registry.lock().update_ledger(Input::StoreReplaced);
        }
        let progress = Progress { revision: 0, ..progress };
        let synced = verdict == Verdict::Join;
        set_known(cluster, KnownEpoch { epoch: epoch.clone(), progress, own_write: 0, synced, announced: None });
    }

    cluster.epoch.update(epoch.id, |known| known.synced &= !is_expected);
    cluster.epoch.lock().late = late.unwrap_or_default();
    if verdict != Verdict::Intact {
        cluster.epoch.save(&*cx.local)?;
    }

    let is_synced = cluster.epoch.known().is_some_and(|known| known.synced);
    Ok(if is_synced { EpochStatus::Current } else { EpochStatus::NeedsResync })
}

/// Replaces the known epoch. Keeps an announcement that arrived while the store was read.
fn set_known(cluster: &ClusterRecords, mut new: KnownEpoch) {
    let mut state = cluster.epoch.lock();
    let same_cluster = state.known.as_ref().filter(|known| known.epoch.cluster == new.epoch.cluster);
    new.announced = same_cluster.and_then(|known| known.announced).filter(|rank| *rank > new.epoch.rank());
    state.known = Some(new);
}

/// Parses the value of `epoch/open/`.
pub(super) fn late_hosts(open: &Entry) -> BTreeSet<HostId> {
    schema::read(OPEN, &open.value).unwrap_or_default()
}

/// Writes a new epoch to the store, unless another host is faster. Only the first epoch is open from the start.
fn start_epoch(
    cx: &Context,
    cluster: &ClusterRecords,
    known: Option<&KnownEpoch>,
    reading: &Reading,
    is_first: bool,
) -> Result<(), store::Error> {
    let epoch = next_epoch(cx, known, &reading.stored, is_first)?;
    let txn = match reading.entry(CURRENT) {
        Some(entry) => Txn::new().unchanged(CURRENT, entry.revision),
        None => Txn::new().absent(CURRENT),
    };
    let mut txn = txn.put(CURRENT, schema::json(&epoch)).put(LAST_WRITE, epoch.id.to_string()).delete(PROMOTE);
    txn = if is_first { txn.put(OPEN, "[]") } else { txn.delete(OPEN) };
    if reading.stored.is_wiped {
        txn = txn.put(schema::ADDRESS_SPACE, cx.this_host.id.as_str());
    }

    let Some(created) = access::unless_conflict(cx.store.commit(txn))? else { return Ok(()) };
    if !is_first {
        tracing::warn!(epoch = epoch.number, "shared store was restored or replaced; starting a new epoch");
        let progress = Progress { id: epoch.id, created, last_write: created, revision: 0 };
        set_known(cluster, KnownEpoch { epoch, progress, own_write: 0, synced: false, announced: None });
        cluster.epoch.save(&*cx.local)?;
        announce(cx, cluster);
    }
    Ok(())
}

fn next_epoch(
    cx: &Context,
    known: Option<&KnownEpoch>,
    stored: &Stored,
    is_first: bool,
) -> Result<Epoch, store::Error> {
    let found = stored.epoch.as_ref();
    let promoted = stored.is_promoted;
    // An operator's promotion applies to the store's own cluster. In all other cases, this host's cluster continues.
    let own_cluster = known.map(|known| known.epoch.cluster);
    let stored_cluster = found.map(|(epoch, _)| epoch.cluster);
    let cluster = if promoted { stored_cluster.or(own_cluster) } else { own_cluster.or(stored_cluster) };

    // Record only what this host saw in the earlier store itself. A copy does not show how far the original has come.
    let mut replaced = Vec::new();
    if let Some(known) = known {
        let revision = cx.registry.lock().sync.revision;
        replaced.extend(known.epoch.replaced.iter().copied().chain([Progress { revision, ..known.progress }]));
    }
    replaced.drain(..replaced.len().saturating_sub(MAX_REPLACED));

    let latest = latest_number(known).max(found.map_or(1, |(epoch, _)| epoch.number));
    let number = if is_first { 1 } else { latest.saturating_add(1) };
    let cluster = match cluster {
        Some(cluster) => cluster,
        None => random_id()?,
    };
    Ok(Epoch {
        format: store::FORMAT,
        cluster,
        number,
        id: random_id()?,
        started: cx.config.clock.now(),
        promoted,
        replaced,
    })
}

fn random_id() -> Result<u64, store::Error> {
    system::entropy()
        .map(u64::from_be_bytes)
        .map_err(|error| store::Error::Invalid { object: "epoch".into(), reason: error.to_string() })
}

/// Returns whether `listed` is from the verified epoch and may be applied. If not, the epoch must be verified again.
///
/// The epoch's keys cover only allocations, so this also checks the store's revision.
pub(in crate::cluster) fn accept_listing(
    cx: &Context,
    cluster: &ClusterRecords,
    listed: &Listed,
) -> Result<bool, store::Error> {
    let reading = read_store(cx)?;
    let Some(known) = cluster.epoch.known() else { return Ok(false) };
    let is_same = reading.stored.epoch.as_ref().is_some_and(|(stored, _)| stored.id == known.epoch.id);
    if !is_same || known.announced.is_some() || reading.stored.is_promoted {
        return Ok(false);
    }

    let has_rolled_back = listed.revision < cx.registry.lock().sync.revision;
    if reading.stored.is_wiped || has_rolled_back {
        start_epoch(cx, cluster, Some(&known), &reading, false)?;
        return Ok(false);
    }

    cluster.epoch.lock().late = reading.entry(OPEN).map(late_hosts).unwrap_or_default();
    cluster.epoch.follow(&*cx.store)
}

/// Tells the hosts that are still connected to an earlier store about this one.
pub(in crate::cluster) fn announce(cx: &Context, cluster: &ClusterRecords) {
    if let Some(gossip) = cx.gossip.get()
        && let Some(payload) = cluster.epoch.announcement()
    {
        gossip.user_event(ANNOUNCEMENT, payload.as_bytes());
    }
}
