//! Everything that a host knows about one of its addresses.

use std::net::IpAddr;
use std::time::Duration;

use model::{EndpointId, NetworkId};
use serde::{Deserialize, Serialize};

use crate::lease::KeptLeases;
use crate::tenancy::Class;
use crate::{Holder, Keep, OwnClaim, Proof, Rank, Recall, Tenancy, Ticket};

/// How many containers an address remembers: enough for its owner, a borrower and a job.
const MAX_TENANCIES: usize = 3;

/// An address on a network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Place {
    /// The key of the claim, which all networks on one LAN share.
    pub key: String,
    /// The network that uses the address, or used it last.
    pub network: NetworkId,
    /// The IP address.
    pub address: IpAddr,
}

/// The local record of an address without an endpoint.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// The address.
    pub place: Place,
    /// Whether the record proves that the claim is this host's. Otherwise, it only remembers containers.
    pub is_held: bool,
    pub(crate) tenancies: Vec<Tenancy>,
    /// The most addresses of this network and family that the host has used at once.
    pub(crate) peak: usize,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) leases: Option<KeptLeases>,
}

impl Record {
    /// Returns whether the record has no lease, or one on its own address.
    pub fn is_consistent(&self) -> bool {
        self.leases.as_ref().is_none_or(|kept| self.place.address == kept.leases.v4.address.addr())
    }
}

/// A stage in the life of an address. `design/addresses.md` draws the transitions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum State {
    /// An endpoint or an offer has the address, and its claim has yet to be written.
    Acquiring,
    /// Docker has the address, and has yet to create the endpoint.
    Offered,
    /// An endpoint uses the address.
    Attached,
    /// The claim is kept for a container that is not running.
    Kept,
    /// The proof is being given up, and then the claim.
    Releasing,
    /// The address is not this host's. Only its previous containers are known.
    Remembered,
}

/// How Docker asked for an address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Offer {
    /// It asked for this address.
    Static,
    /// It asked for any address.
    Dynamic,
}

/// An address that this host has, is acquiring, is giving back or remembers.
#[derive(Debug, Clone)]
pub struct Slot {
    /// The address.
    pub place: Place,
    /// The endpoint that uses it.
    pub user: Option<EndpointId>,
    /// The promise to Docker. It outlasts a failed attach, which may be retried.
    pub offer: Option<Offer>,
    /// The completed uses, at most one for each container. The latest one is last.
    pub(crate) tenancies: Vec<Tenancy>,
    /// The DHCP leases of one of those uses.
    pub(crate) leases: Option<KeptLeases>,
    /// Whether the claim is certain to be this host's, so that the address can be used without the store.
    pub is_held: bool,
    /// The latest revision of the store at which the claim's state is known.
    pub as_of: u64,
    /// When the address last changed hands.
    pub since: Duration,
    pub(crate) claim: Option<OwnClaim>,
    /// Whether the local store may have a record that counts as proof.
    pub(crate) may_have_record: bool,
    /// Whether the tenancies have changed since the last record was written.
    pub(crate) is_unsaved: bool,
    pub(crate) is_stopping: bool,
    /// Whether the endpoint is older than this process, so that its run time is unknown.
    pub(crate) is_inherited: bool,
    pub(crate) sequence: u64,
}

impl Slot {
    pub(crate) fn new(place: Place, sequence: u64, now: Duration) -> Self {
        Self {
            place,
            user: None,
            offer: None,
            tenancies: Vec::new(),
            leases: None,
            is_held: false,
            as_of: 0,
            since: now,
            claim: None,
            may_have_record: false,
            is_unsaved: false,
            is_stopping: false,
            is_inherited: false,
            sequence,
        }
    }

    /// Returns whether the address has neither an endpoint nor an offer.
    pub fn is_idle(&self) -> bool {
        self.user.is_none() && self.offer.is_none()
    }

    /// Returns the stage that the address is in.
    pub fn state(&self) -> State {
        if self.is_remembered() {
            State::Remembered
        } else if self.needs_release() || (self.is_stopping && !self.is_held) {
            State::Releasing
        } else if !self.is_held {
            State::Acquiring
        } else if self.user.is_some() {
            State::Attached
        } else if self.offer.is_some() {
            State::Offered
        } else {
            State::Kept
        }
    }

    pub(crate) fn is_remembered(&self) -> bool {
        self.is_idle() && !self.is_held && !self.may_have_record && self.claim.is_none()
    }

    /// Returns the containers that have used the address. The last user is last.
    pub fn tenancies(&self) -> &[Tenancy] {
        &self.tenancies
    }

    /// Returns the container with the best right to the address, which need not be its last user.
    pub fn owner(&self) -> Option<&Tenancy> {
        self.tenancies.iter().max_by_key(|tenancy| tenancy.right())
    }

    /// Returns whether `holder` has used the address, and no other container has a better right to it.
    pub fn is_owned_by(&self, holder: &Holder) -> bool {
        let Some(own) = self.tenancy_of(holder) else { return false };
        self.tenancies.iter().all(|other| other.right() <= own.right())
    }

    /// Returns the use of the address by `holder`.
    pub fn tenancy_of(&self, holder: &Holder) -> Option<&Tenancy> {
        self.tenancies.iter().find(|tenancy| tenancy.assignment.holder.is_same_container(holder))
    }

    /// Returns the strongest right that any container has to the address.
    pub fn rank(&self) -> Rank {
        self.tenancies.iter().map(Tenancy::rank).max().unwrap_or(Rank::Gone)
    }

    /// Returns how the claim is protected while the address is idle.
    pub fn keep(&self) -> Keep {
        self.tenancies.iter().map(Tenancy::keep).max().filter(|_| self.is_held).unwrap_or(Keep::No)
    }

    /// Returns whether the claim is kept for no container, or only for one that looks like a finished job.
    pub fn is_expendable(&self) -> bool {
        self.class() == Class::Job
    }

    /// Classifies the containers for which the claim is kept.
    pub(crate) fn class(&self) -> Class {
        let kept = self.tenancies.iter().filter(|tenancy| tenancy.keep != Keep::No);
        kept.map(Tenancy::class).max().unwrap_or(Class::Job)
    }

    /// Adds the latest use. It replaces an earlier one of the same container, or else the one of least merit.
    pub(crate) fn add_tenancy(&mut self, new: Tenancy) {
        self.tenancies.retain(|old| !old.assignment.holder.is_same_container(&new.assignment.holder));

        // The user has given the address to another container. A removed one that once asked for it would otherwise
        // outrank that container as soon as it is recreated without the request, as it is after a migration.
        if new.assignment.fixed {
            for old in self.tenancies.iter_mut().filter(|old| old.keep != Keep::UntilRemoved) {
                old.assignment.fixed = false;
            }
        }

        // A full slot drops its weakest tenancy, but never the one that has the leases. Among equals, it drops the
        // latest. Otherwise, a series of jobs would push out the container that had the address before them.
        let leaseholder = self.leases.as_ref().map(|kept| kept.tenancy);
        let others = self.tenancies.iter().enumerate().filter(|(_, old)| Some(old.sequence) != leaseholder);
        let weakest = others.rev().min_by_key(|(_, old)| (old.is_lent, old.merit()));
        if self.tenancies.len() >= MAX_TENANCIES
            && let Some((index, _)) = weakest
        {
            self.tenancies.remove(index);
        }
        self.tenancies.push(new);
    }

    /// Makes the container for which the claim is kept remain the owner, whoever uses the address now.
    pub(crate) fn lend(&mut self) {
        let kept = self.tenancies.iter_mut().filter(|tenancy| tenancy.keep != Keep::No);
        if let Some(owner) = kept.max_by_key(|tenancy| tenancy.right()) {
            owner.is_lent = true;
        }
    }

    /// Gives up the proof, and with it all reservations.
    pub(crate) fn let_go(&mut self) {
        self.is_held = false;
        for tenancy in &mut self.tenancies {
            tenancy.demote(Keep::No);
        }
    }

    pub(crate) fn record(&self, peak: usize) -> Record {
        let tenancies = self.tenancies.iter().filter(|tenancy| !tenancy.is_hint).cloned().collect();
        let leases = if self.kept_leases().is_some() { self.leases.clone() } else { None };
        Record { place: self.place.clone(), is_held: self.is_held, tenancies, peak, leases }
    }

    /// Classifies the running container, as far as that is possible before it stops.
    pub(crate) fn running_class(&self, now: Duration) -> Class {
        if self.is_inherited {
            return Class::Service;
        }
        Class::of_single_run(now.saturating_sub(self.since).as_secs()).max(self.class())
    }

    /// Returns what a transaction that uses the address must contain.
    pub fn proof(&self) -> Proof {
        match self.claim {
            Some(claim) if self.is_held => Proof::Unchanged(claim.revision),
            claim => Proof::Write(self.ticket(), claim.map(|claim| claim.revision)),
        }
    }

    /// Returns the ticket with which to report a write of the claim that starts now.
    pub fn ticket(&self) -> Ticket {
        Ticket { key: self.place.key.clone(), sequence: self.sequence }
    }

    /// Returns whether another host is waiting for an answer.
    pub fn is_recalled(&self) -> bool {
        self.claim.is_some_and(|claim| claim.recall.is_some())
    }

    /// Returns whether the allocator should suggest all other addresses first.
    pub fn is_expected(&self) -> bool {
        self.is_static() || self.rank() != Rank::Gone
    }

    /// Returns whether the owner has asked for this address.
    pub fn is_static(&self) -> bool {
        self.owner().is_some_and(|owner| owner.assignment.fixed)
    }

    /// Returns whether the address goes back to the store once it is idle.
    fn is_unwanted(&self) -> bool {
        match self.claim.and_then(|claim| claim.recall) {
            Some(Recall::IfUnused) => true,
            Some(Recall::IfExpendable) => self.is_expendable(),
            None => self.keep() == Keep::No,
        }
    }

    pub(crate) fn needs_release(&self) -> bool {
        // If the claim was lost, the local record may still say that this host holds it, and a restarted daemon would
        // take that for proof. The record must therefore go even while the address is offered to Docker.
        let has_false_record = self.may_have_record && !self.is_held && self.claim.is_none();
        (self.is_idle() && self.is_unwanted()) || (self.user.is_none() && has_false_record)
    }

    pub(crate) fn is_due(&self) -> bool {
        if self.is_remembered() {
            return self.is_unsaved;
        }
        if self.needs_release() {
            return true;
        }
        // What remains is to refuse a recall. A container that moves to another host may ask for its address before its
        // detach has finished here. A refusal would cost it the address, so the answer waits for the detach.
        self.is_recalled() && !self.is_stopping
    }

    /// Returns a key that sorts idle addresses in the order in which they are sacrificed.
    pub(crate) fn merit(&self) -> impl Ord + use<> {
        self.tenancies.iter().map(|tenancy| (tenancy.merit(), tenancy.sequence)).max()
    }
}
