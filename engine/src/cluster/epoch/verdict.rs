//! Decides what happened to the shared store, from its epoch and the one that this host remembers. Performs no I/O.

use crate::cluster::epoch::epoch_keys::{Epoch, KnownEpoch, Progress};

/// The epoch keys that were read from a store.
#[derive(Debug, Clone, Default)]
pub(crate) struct Stored {
    /// `None` if the key is missing or invalid.
    pub(crate) epoch: Option<(Epoch, Progress)>,
    /// The revision of this host's key under `host-epoch/`, which `cluster remove` deletes.
    pub(crate) own_write: Option<u64>,
    /// Whether an operator has asked for a new epoch.
    pub(crate) is_promoted: bool,
    /// Whether the store has never had a network, although this host knows of some.
    pub(crate) is_wiped: bool,
}

/// The action that a host must take before it uses a store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The store has everything that this host has seen.
    Intact,
    /// Neither the store nor this host has an epoch, so the host starts the first one.
    New,
    /// This host is new to the cluster.
    Join,
    /// Another host has started a later epoch, so this host rewrites its records.
    Follow,
    /// The store has lost writes, so this host starts a new epoch.
    Restored,
    /// A store with a later epoch exists, so this one must not be used.
    Stale,
}

pub(crate) fn classify(known: Option<&KnownEpoch>, stored: &Stored) -> Verdict {
    if stored.is_promoted {
        return Verdict::Restored;
    }
    let Some((epoch, progress)) = &stored.epoch else {
        return if known.is_some() || stored.is_wiped { Verdict::Restored } else { Verdict::New };
    };

    // A new host may have reached a wiped store first, and started an unrelated cluster in it.
    let Some(known) = known.filter(|known| known.epoch.cluster == epoch.cluster) else {
        return if stored.is_wiped { Verdict::Restored } else { Verdict::Join };
    };

    if epoch.rank() < known.epoch.rank() {
        let is_restored = match known.epoch.replaced.iter().find(|abandoned| abandoned.id == epoch.id) {
            // The store of an earlier epoch still has all of its writes. A backup from that epoch lacks the last ones.
            Some(abandoned) => !progress.includes(abandoned),
            // A host that has only the backup cannot know the latest number, so it promotes the store to a lower one.
            None => epoch.promoted && epoch.started > known.epoch.started,
        };
        return if is_restored { Verdict::Restored } else { Verdict::Stale };
    }
    if known.announced > Some(epoch.rank()) {
        return Verdict::Stale;
    }
    if epoch.rank() > known.epoch.rank() {
        return Verdict::Follow;
    }

    // The cluster-wide key is not enough, because a host that knows no better may have rewritten it since the restore.
    let lost_own_write = stored.own_write.is_some_and(|own| own < known.own_write);
    if lost_own_write || !progress.includes(&known.progress) { Verdict::Restored } else { Verdict::Intact }
}

#[cfg(test)]
mod tests {
    use model::Timestamp;

    use super::*;

    fn progress(id: u64, created: u64, last_write: u64) -> Progress {
        Progress { id, created, last_write, revision: 0 }
    }

    fn stored(cluster: u64, number: u32, progress: Progress) -> Stored {
        let epoch = Epoch {
            format: 0,
            cluster,
            number,
            id: progress.id,
            started: Timestamp(0),
            promoted: false,
            replaced: Vec::new(),
        };
        Stored { epoch: Some((epoch, progress)), ..Stored::default() }
    }

    #[test]
    fn verdict_depends_on_epoch_and_progress() {
        use Verdict::*;
        // The host is in epoch 2. It left epoch 1 when that had its last write at revision 50.
        let replaced = vec![progress(10, 1, 50)];
        let epoch =
            Epoch { format: 0, cluster: 7, number: 2, id: 20, started: Timestamp(0), promoted: false, replaced };
        let known = KnownEpoch { epoch, progress: progress(20, 30, 90), own_write: 80, synced: true, announced: None };
        let warned = KnownEpoch { announced: Some((3, 30)), ..known.clone() };
        let same = stored(7, 2, progress(20, 30, 95));
        let old = stored(7, 1, progress(10, 1, 50));
        let foreign = stored(8, 1, progress(11, 1, 1));
        let mut promoted_twin = stored(7, 2, progress(19, 30, 30));
        if let Some((epoch, _)) = &mut promoted_twin.epoch {
            (epoch.promoted, epoch.started) = (true, Timestamp(1));
        }
        for (case, known, stored, verdict) in [
            ("first host", None, Stored::default(), New),
            ("further host", None, same.clone(), Join),
            ("unchanged", Some(&known), same.clone(), Intact),
            ("snapshot", Some(&known), stored(7, 2, progress(20, 30, 89)), Restored),
            ("snapshot that was written to", Some(&known), Stored { own_write: Some(79), ..same.clone() }, Restored),
            ("copied keys", Some(&known), stored(7, 2, progress(20, 500, 501)), Restored),
            ("empty", Some(&known), Stored::default(), Restored),
            ("empty but for a new host", Some(&known), Stored { is_wiped: true, ..foreign.clone() }, Restored),
            ("other cluster", Some(&known), foreign, Join),
            ("later epoch", Some(&known), stored(7, 3, progress(30, 5, 5)), Follow),
            ("old store", Some(&known), old.clone(), Stale),
            ("promoted old store", Some(&known), Stored { is_promoted: true, ..old }, Restored),
            ("snapshot of the old store", Some(&known), stored(7, 1, progress(10, 1, 49)), Restored),
            ("losing twin", Some(&known), stored(7, 2, progress(19, 30, 30)), Stale),
            ("twin that was promoted later", Some(&known), promoted_twin, Restored),
            ("winning twin", Some(&known), stored(7, 2, progress(21, 30, 30)), Follow),
            ("replaced according to gossip", Some(&warned), same, Stale),
            ("announced epoch", Some(&warned), stored(7, 3, progress(30, 5, 5)), Follow),
        ] {
            assert_eq!(classify(known, &stored), verdict, "{case}");
        }
    }
}
