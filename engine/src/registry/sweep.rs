//! Decides when a cluster member searches the whole shared store for orphaned records.
//!
//! A sweep reads every record, so it cannot run with every audit. Orphans are rare, because a claim is written in the
//! same transaction as its owner. A host therefore sweeps after the events that can leave orphans. As a fallback, the
//! cleanup leader sweeps at an interval that grows with the store, which keeps its average read rate constant.

/// Minimum number of audits between the leader's sweeps: one hour by default.
const MIN_INTERVAL_AUDITS: usize = 60;
/// Average number of bytes that the leader's sweeps may read per audit: 100 B/s by default.
const BYTES_PER_AUDIT: usize = 6000;
/// Number of hosts that run a requested sweep in the same audit period, for example after a power failure.
const HOSTS_PER_AUDIT: usize = 10;

/// The schedule of this host's sweeps, measured in audits.
#[derive(Debug, Clone, Default)]
pub(crate) struct SweepSchedule {
    /// Number of audits since the last sweep or request.
    audits: usize,
    /// Size of the store at the last sweep, in bytes.
    store_bytes: usize,
    is_requested: bool,
}

impl SweepSchedule {
    /// Schedules a sweep for one of the next audits.
    pub(crate) fn request(&mut self) {
        if !self.is_requested {
            self.is_requested = true;
            self.audits = 0;
        }
    }

    /// Counts an audit and returns whether it should sweep. `rank` is this host's position among the live hosts, and is
    /// 0 for the cleanup leader.
    pub(crate) fn take_due(&mut self, rank: usize) -> bool {
        self.audits += 1;
        let is_due = if self.is_requested {
            self.audits > rank / HOSTS_PER_AUDIT
        } else {
            rank == 0 && self.audits >= MIN_INTERVAL_AUDITS.max(self.store_bytes / BYTES_PER_AUDIT)
        };

        if is_due {
            self.is_requested = false;
            self.audits = 0;
        }
        is_due
    }

    /// Records how many bytes a sweep read.
    pub(crate) fn set_store_bytes(&mut self, bytes: usize) {
        self.store_bytes = bytes;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sweeps_are_spread_out_and_limited_by_store_size() {
        for (rank, is_requested, store_bytes, expected) in [
            (0, false, 1000, vec![60, 120, 180]),
            (0, false, 900_000, vec![150]),
            (1, false, 1000, vec![]),
            (1, true, 1000, vec![1]),
            (995, true, 1000, vec![100]),
        ] {
            let mut schedule = SweepSchedule { is_requested, store_bytes, ..SweepSchedule::default() };
            let sweeps: Vec<usize> = (1..=200).filter(|_| schedule.take_due(rank)).collect();
            assert_eq!(sweeps, expected, "rank {rank}, {store_bytes} bytes");
        }
    }
}
