//! One container's completed use of an address, and the right to the address that follows from it.

use model::{NetworkId, Runtime};
use serde::{Deserialize, Serialize};

use crate::PreviousAssignment;

/// The run time below which a container counts as a job. CI jobs often take many minutes.
const JOB_SECONDS: u64 = 3600;
/// The run time from which a container counts as a service. Nightly jobs can take hours.
pub(crate) const SERVICE_SECONDS: u64 = 24 * 3600;

/// A guess at a container's purpose, from the least likely to start again to the most.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Class {
    Job,
    /// A long job or a new service.
    Uncertain,
    Service,
}

impl Class {
    pub(crate) fn of_single_run(seconds: u64) -> Self {
        match seconds {
            0..JOB_SECONDS => Self::Job,
            JOB_SECONDS..SERVICE_SECONDS => Self::Uncertain,
            SERVICE_SECONDS.. => Self::Service,
        }
    }
}

/// Whether the host keeps the claim of an address for a container, from the weakest protection to the strongest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Keep {
    /// The claim goes back to the store, and the container is only remembered.
    No,
    /// The container may still exist. The number of such addresses is bounded.
    Bounded,
    /// The container exists, and its runtime will report its removal.
    UntilRemoved,
}

/// A container's right to an address that it does not use, from the weakest to the strongest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rank {
    /// It is not expected back, so the address is free.
    Gone,
    /// It looks like a finished job, but may still exist.
    Finished,
    /// It or its network was removed, and may be recreated.
    Removed,
    /// It is expected to start again.
    Stopped,
}

/// A completed use of an address.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tenancy {
    /// The container's identity and addresses.
    pub assignment: PreviousAssignment,
    /// The ID under which the container's removal will be reported.
    pub instance: Option<String>,
    /// The container's network, which may no longer exist.
    pub network: NetworkId,
    /// The name by which a successor of that network is recognized.
    pub(crate) network_name: String,
    pub(crate) keep: Keep,
    /// Whether the container may be recreated, which matters once its claim is no longer kept.
    pub(crate) is_expected: bool,
    /// Whether the container remains the owner although another one has used the address since.
    pub(crate) is_lent: bool,
    /// Whether the container used this address only because its own was unavailable.
    pub(crate) is_stopgap: bool,
    /// Whether the container had used the address before, or still had it when the daemon started.
    pub(crate) has_returned: bool,
    pub(crate) run_seconds: u64,
    /// Orders the stops on this host without a clock.
    pub(crate) sequence: u64,
    /// Whether the tenancy is known only from the store. The store keeps it, so it is left out of the local record.
    #[serde(skip)]
    pub(crate) is_hint: bool,
}

impl Tenancy {
    pub(crate) fn from_hint(network: NetworkId, assignment: PreviousAssignment, sequence: u64) -> Self {
        let mut tenancy = Self {
            run_seconds: assignment.released.0.saturating_sub(assignment.created.0) / 1000,
            assignment,
            instance: None,
            network,
            network_name: String::new(),
            keep: Keep::No,
            is_expected: false,
            is_lent: false,
            is_stopgap: false,
            has_returned: false,
            sequence,
            is_hint: true,
        };
        // A removed Docker container is expected back unless it was a job that ran with `--rm`. Only its own host
        // learns that, so assume that any named Docker container in a hint may return.
        let holder = &tenancy.assignment.holder;
        let is_docker = holder.runtime == Some(Runtime::Docker) && holder.container.name.is_some();
        tenancy.is_expected = is_docker || tenancy.purpose() != Class::Job;
        tenancy
    }

    /// Returns whether the container ran on another host, or is otherwise known only from the store.
    pub fn is_hint(&self) -> bool {
        self.is_hint
    }

    /// Returns how the claim is protected for this container.
    pub fn keep(&self) -> Keep {
        self.keep
    }

    /// Returns the container's right to the address.
    pub fn rank(&self) -> Rank {
        match self.keep {
            Keep::No if self.is_expected => Rank::Removed,
            Keep::No => Rank::Gone,
            _ if self.class() != Class::Job => Rank::Stopped,
            _ if self.is_expected => Rank::Removed,
            _ => Rank::Finished,
        }
    }

    /// Returns a key that is greatest for the address that a container with several should get back, or `None` if the
    /// claim is not kept for it.
    pub fn recency(&self) -> Option<u64> {
        if self.keep == Keep::No {
            return None;
        }
        Some(if self.is_stopgap { 0 } else { self.sequence })
    }

    /// Classifies the container by its history alone.
    pub(crate) fn purpose(&self) -> Class {
        if self.assignment.fixed || self.assignment.is_service {
            return Class::Service;
        }
        Class::of_single_run(self.run_seconds)
    }

    /// Returns how long the container has been in use. One that has returned counts as a service, however its last
    /// run ended.
    pub(crate) fn lifetime_seconds(&self) -> u64 {
        if self.has_returned { self.run_seconds.max(SERVICE_SECONDS) } else { self.run_seconds }
    }

    pub(crate) fn class(&self) -> Class {
        if self.keep == Keep::UntilRemoved { Class::Service } else { self.purpose() }
    }

    /// Returns a key that is greatest for the owner of an address.
    pub(crate) fn right(&self) -> (bool, Rank, bool) {
        (self.is_lent, self.rank(), self.assignment.fixed && self.rank() != Rank::Gone)
    }

    /// Returns a key that is smallest for the container that is least likely to miss its address.
    pub(crate) fn merit(&self) -> (Rank, bool, Keep, Class, bool, Option<u32>) {
        // Run times count by their magnitude, so that similar jobs are equal.
        let seconds = if self.class() == Class::Job { self.run_seconds } else { SERVICE_SECONDS };
        // Among otherwise equal containers, one that has already lent its address gives way first. Successive borrowers
        // then reuse that address instead of each displacing another container.
        (self.rank(), self.assignment.fixed, self.keep, self.class(), !self.is_lent, seconds.checked_ilog2())
    }

    /// Lowers the protection to `keep`. A container that is not a job is still expected back.
    pub(crate) fn demote(&mut self, keep: Keep) {
        if keep == Keep::No && self.keep != Keep::No {
            self.is_expected |= self.class() != Class::Job;
            self.is_lent = false;
        }
        self.keep = self.keep.min(keep);
    }

    /// Stops keeping the claim of a container that has probably been removed for good.
    pub(crate) fn expire(&mut self) {
        if self.keep != Keep::No {
            self.keep = Keep::No;
            self.is_lent = false;
        }
    }

    /// Records the container's removal. `is_automatic` stands for `--rm`.
    pub(crate) fn remove(&mut self, keep: Keep, is_automatic: bool) {
        self.demote(keep);
        self.is_expected = !is_automatic || self.assignment.is_service || self.run_seconds >= JOB_SECONDS;
    }
}
