//! What lazy overlays have in the kernel's tables: the kernel asked for it, and somebody knew.

use kernel::MissTarget;
use model::NetworkId;
use plan::{PeerEntry, PeerKey, PeerOp};
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

/// How long a miss that nobody could answer is not asked about again.
const NEGATIVE: Duration = Duration::from_secs(1);
/// How many misses without an answer are remembered; beyond, the oldest give way.
const REMEMBERED: usize = 65_536;

/// What lazy overlays have been asked for.
#[derive(Debug, Default)]
pub(crate) struct LazyEntries {
    /// The entries that misses brought in, with the time of the last miss.
    entries: BTreeMap<NetworkId, BTreeMap<PeerKey, (PeerEntry, Instant)>>,
    /// Misses without an answer.
    unanswered: BTreeMap<(NetworkId, String), Instant>,
}

impl LazyEntries {
    /// Applies changes of peers to the entries that an overlay has here. Returns those that concern any.
    pub(crate) fn update(&mut self, network: &NetworkId, ops: &[PeerOp]) -> Vec<PeerOp> {
        let Some(known) = self.entries.get_mut(network) else { return Vec::new() };
        let mut chosen = Vec::new();
        for op in ops {
            let (PeerOp::Put(entry) | PeerOp::Delete(entry)) = op;
            let Some((_, at)) = known.remove(&entry.to_key()) else { continue };
            if matches!(op, PeerOp::Put(_)) {
                known.insert(entry.to_key(), (entry.clone(), at));
            }
            chosen.push(op.clone());
        }
        chosen
    }

    /// Forgets the entries of an overlay that are not to stay. Returns what removes them from the kernel's tables.
    pub(crate) fn retain(
        &mut self,
        network: &NetworkId,
        mut stays: impl FnMut(&PeerEntry, Instant) -> bool,
    ) -> Vec<PeerOp> {
        let Some(known) = self.entries.get_mut(network) else { return Vec::new() };
        let mut gone = Vec::new();
        known.retain(|_, (entry, at)| {
            let stays = stays(entry, *at);
            if !stays {
                gone.push(PeerOp::Delete(entry.clone()));
            }
            stays
        });
        gone
    }

    /// Notes what a miss brought in.
    pub(crate) fn add(&mut self, network: &NetworkId, entries: &[PeerEntry]) {
        let known = self.entries.entry(network.clone()).or_default();
        for entry in entries {
            known.insert(entry.to_key(), (entry.clone(), Instant::now()));
        }
    }

    /// Forgets an overlay.
    pub(crate) fn forget(&mut self, network: &NetworkId) {
        self.entries.remove(network);
        self.unanswered.retain(|(id, _), _| id != network);
    }

    /// The overlays that have entries.
    pub(crate) fn networks(&self) -> Vec<NetworkId> {
        self.entries.keys().cloned().collect()
    }

    /// Whether an overlay has an entry that was asked for longer ago than this.
    pub(crate) fn has_older(&self, network: &NetworkId, than: Duration) -> bool {
        self.entries.get(network).is_some_and(|known| known.values().any(|(_, at)| at.elapsed() > than))
    }

    pub(crate) fn of(&self, network: &NetworkId) -> BTreeSet<PeerEntry> {
        let known = self.entries.get(network).into_iter().flat_map(BTreeMap::values);
        known.map(|(entry, _)| entry.clone()).collect()
    }

    pub(crate) fn entry(&self, network: &NetworkId, key: &PeerKey) -> Option<PeerEntry> {
        self.entries.get(network)?.get(key).map(|(entry, _)| entry.clone())
    }

    /// Whether somebody was asked in vain a moment ago.
    pub(crate) fn was_unanswered(&self, network: &NetworkId, target: &MissTarget) -> bool {
        let at = self.unanswered.get(&(network.clone(), format!("{target:?}")));
        at.is_some_and(|at| at.elapsed() < NEGATIVE)
    }

    pub(crate) fn note_unanswered(&mut self, network: &NetworkId, target: &MissTarget) {
        if self.unanswered.len() >= REMEMBERED {
            self.unanswered.retain(|_, at| at.elapsed() < NEGATIVE);
        }
        self.unanswered.insert((network.clone(), format!("{target:?}")), Instant::now());
    }
}
