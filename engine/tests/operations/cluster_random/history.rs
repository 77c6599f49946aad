//! Judges what the container runtimes observed. Requests overlap, so this happens afterward, with a logical clock.

use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};

use model::ErrorCode;

use super::{SMALL, SMALL_POOL_SIZE};
use crate::containers::TestContainer;

/// The time of something that has not happened.
pub(super) const NEVER: u64 = u64::MAX;

pub(super) fn now() -> u64 {
    static CLOCK: AtomicU64 = AtomicU64::new(0);
    CLOCK.fetch_add(1, Ordering::SeqCst)
}

/// One attempt to start a container, and its life afterward.
#[derive(Debug)]
pub(super) struct Run {
    pub(super) host: String,
    pub(super) container: TestContainer,
    pub(super) is_job: bool,
    /// Whether the host may have been without the store during the start.
    pub(super) had_outage: bool,
    pub(super) refusal: Option<(ErrorCode, String)>,
    pub(super) starting: u64,
    pub(super) started: u64,
    pub(super) stopping: u64,
    pub(super) stopped: u64,
}

impl Run {
    fn shares_address(&self, other: &Run) -> bool {
        self.container.addresses.iter().any(|address| other.container.addresses.contains(address))
    }

    /// Returns whether this run may have been given `address`. A failed start does not reveal what it had.
    fn may_have(&self, address: IpAddr) -> bool {
        self.refusal.is_some() || self.container.addresses.iter().any(|own| own.addr() == address)
    }

    fn overlaps_start_of(&self, other: &Run) -> bool {
        self.starting < other.started && other.starting < self.stopped
    }
}

/// The runs on all hosts.
pub(super) struct History(pub(super) Vec<Run>);

impl History {
    /// Describes every broken promise.
    pub(super) fn violations(&self) -> Vec<String> {
        let mut found = Vec::new();
        for run in &self.0 {
            let TestContainer { name, client, addresses, .. } = &run.container;
            let Run { starting, had_outage, refusal, .. } = run;
            if let Err(problem) = self.judge(run) {
                found.push(format!(
                    "{name} ({client:?}, time {starting}, outage: {had_outage}) {problem}: {addresses:?} {refusal:?}"
                ));
            }
        }
        found
    }

    /// Lists the runs in the order in which they began, one per line.
    pub(super) fn timeline(&self) -> String {
        let mut runs: Vec<&Run> = self.0.iter().collect();
        runs.sort_by_key(|run| run.starting);

        let mut text = String::new();
        for Run { host, container, had_outage, refusal, starting, started, stopping, .. } in runs {
            let TestContainer { name, client, addresses, .. } = container;
            let end = if *stopping == NEVER { "the end".to_owned() } else { stopping.to_string() };
            let outage = if *had_outage { " in an outage" } else { "" };
            let result = refusal.as_ref().map_or(format!("{addresses:?} until {end}"), |(code, _)| format!("{code:?}"));
            text.push_str(&format!("{starting}-{started} {host} {name} ({client:?}){outage}: {result}\n"));
        }
        text
    }

    fn judge(&self, run: &Run) -> Result<(), String> {
        if let Some(previous) = self.previous(run)
            && self.is_entitled(previous, run.started)
            && (run.refusal.is_some() || run.container.addresses != previous.container.addresses)
            && !self.ends_stopgap(run, previous)
        {
            return Err(format!("did not get {:?} back", previous.container.addresses));
        }
        if let Some((code, message)) = &run.refusal {
            return if self.is_true(run, *code, message) { Ok(()) } else { Err("was refused without reason".into()) };
        }

        for other in self.others(run) {
            if other.refusal.is_some() || other.started > run.started || !other.shares_address(run) {
                continue;
            }
            if run.started < other.stopping {
                return Err(format!("uses an address of the running {}", other.container.name));
            }

            // Without the store, a host has only its own addresses to give.
            let had_no_choice = run.had_outage && run.host == other.host;
            let is_returning =
                self.previous(run).is_some_and(|previous| previous.shares_address(other)) || self.ends_loan(run, other);
            let is_requested = run.container.static_address.is_some();
            if !had_no_choice && !is_returning && !is_requested && self.is_entitled(other, run.starting) {
                return Err(format!("took an address of the stopped {}", other.container.name));
            }
        }
        Ok(())
    }

    /// Returns whether the container of `run` still has a right to its addresses at `time`. In a pool that runs out,
    /// it can lose them at any time.
    fn is_entitled(&self, run: &Run, time: u64) -> bool {
        let mut later = self.others(run).filter(|other| other.started > run.stopping && other.starting < time);
        let has_moved = self.0.iter().any(|next| {
            next.container.name == run.container.name
                && next.refusal.is_none()
                && (run.stopping..time).contains(&next.started)
        });
        let is_owner = !run.is_job && !self.is_loan(run);
        run.container.network != SMALL && is_owner && !has_moved && !later.any(|other| other.shares_address(run))
    }

    /// Returns whether `run` got another container's address during an outage, and must therefore give it back.
    fn is_loan(&self, run: &Run) -> bool {
        if let Some(previous) = self.previous(run)
            && previous.container.addresses == run.container.addresses
        {
            return run.had_outage && self.is_loan(previous);
        }
        let mut earlier = self.others(run).filter(|other| other.host == run.host && other.started < run.started);
        run.had_outage && earlier.any(|other| other.shares_address(run))
    }

    /// Returns whether `run` takes back an address that the container of `other` has borrowed from it. Two containers
    /// that have borrowed each other's addresses keep them beyond the outage, until both are stopped.
    fn ends_loan(&self, run: &Run, other: &Run) -> bool {
        let loan = self.first_with_addresses_of(other);
        let mut earlier = std::iter::successors(self.previous(run), |run| self.previous(run));
        let was_own = earlier.any(|own| own.started < loan.started && own.shares_address(loan));

        // The second half of such a swap can happen after the outage, while the first borrower is still running.
        let own_loan = self.previous(run).map(|previous| self.first_with_addresses_of(previous));
        let is_swap = own_loan
            .zip(self.previous(loan))
            .is_some_and(|(own_loan, lender)| self.is_loan(own_loan) && own_loan.shares_address(lender));
        was_own && (self.is_loan(loan) || is_swap)
    }

    /// Returns the run since which the container of `run` has had the same addresses.
    fn first_with_addresses_of<'a>(&'a self, run: &'a Run) -> &'a Run {
        let mut first = run;
        while let Some(previous) = self.previous(first)
            && previous.container.addresses == run.container.addresses
        {
            first = previous;
        }
        first
    }

    /// Returns whether `run` has only addresses that its container had in `previous`, or had to do without then.
    fn ends_stopgap(&self, run: &Run, previous: &Run) -> bool {
        let earlier: Vec<&Run> = std::iter::successors(Some(previous), |run| self.previous(run)).collect();
        let is_own = |address| earlier.iter().any(|run| run.container.addresses.contains(address));
        run.refusal.is_none() && run.container.addresses.iter().all(is_own)
    }

    fn is_true(&self, run: &Run, code: ErrorCode, message: &str) -> bool {
        // Whether another host answers in time depends on the machine's load, so a refusal only has to name it.
        let names_other_host = self.others(run).any(|other| other.host != run.host && message.contains(&other.host));
        match (code, run.container.static_address) {
            (ErrorCode::StoreUnreachable, _) => run.had_outage,
            (ErrorCode::PoolExhausted, None) if run.container.network == SMALL => {
                // A host without the store cannot report that its containers have stopped.
                let users =
                    self.others(run).filter(|other| other.overlaps_start_of(run) || self.is_unreported(other, run));
                names_other_host || users.count() >= SMALL_POOL_SIZE
            }
            (ErrorCode::AddressInUse, Some(address)) => self.others(run).any(|other| {
                let is_kept_elsewhere = other.host != run.host && other.starting < run.started;
                let has_address = other.may_have(address) && (is_kept_elsewhere || other.overlaps_start_of(run));
                has_address || self.was_claiming(other, address, run)
            }),
            _ => false,
        }
    }

    /// Returns whether `other` may have reserved `address` while `run` was starting on the same host, and then lost it
    /// to another host. Its own addresses do not reveal that, because it went on to get a different one.
    fn was_claiming(&self, other: &Run, address: IpAddr, run: &Run) -> bool {
        let is_dynamic = other.container.static_address.is_none();
        let is_concurrent = other.host == run.host && other.starting < run.started && run.starting < other.started;
        let mut rivals = self.others(other).filter(|rival| rival.host != other.host && rival.starting < other.started);
        is_dynamic && is_concurrent && rivals.any(|rival| rival.may_have(address))
    }

    /// Returns whether `other` was on another host, and was the last user of its address before `run`.
    fn is_unreported(&self, other: &Run, run: &Run) -> bool {
        let mut between = self.0.iter().filter(|next| next.starting > other.started && next.started < run.starting);
        other.host != run.host && other.starting < run.started && !between.any(|next| next.shares_address(other))
    }

    /// Returns the last successful run of the same container before `run`.
    fn previous(&self, run: &Run) -> Option<&Run> {
        let own = self.0.iter().filter(|other| other.container.name == run.container.name);
        own.filter(|other| other.refusal.is_none() && other.started < run.starting).max_by_key(|other| other.started)
    }

    /// Returns the runs of the other containers on the same network.
    fn others<'a>(&'a self, run: &'a Run) -> impl Iterator<Item = &'a Run> {
        let neighbors = self.0.iter().filter(|other| other.container.network == run.container.network);
        neighbors.filter(|other| other.container.name != run.container.name)
    }
}
