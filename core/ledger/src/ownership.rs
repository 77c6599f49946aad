//! Decides who owns an address when a container stops using it.

use model::Runtime;

use crate::tenancy::{Class, SERVICE_SECONDS};
use crate::{Keep, Ledger, Rank, Slot, Stop, Tenancy};

impl Ledger {
    /// Records the use of `slot` that ends with `stop`.
    pub(crate) fn end_tenancy(&mut self, slot: &mut Slot, mut stop: Stop, is_online: bool) {
        assume_identity(slot, &mut stop);
        let Stop { mut assignment, instance, keep, network_name, leases } = stop;
        let has_returned = slot.is_inherited || slot.tenancy_of(&assignment.holder).is_some();
        assignment.is_service |= has_returned;

        let mut new = Tenancy {
            assignment,
            instance,
            network: slot.place.network.clone(),
            network_name,
            keep,
            is_expected: false,
            is_lent: false,
            is_stopgap: false,
            has_returned,
            run_seconds: self.now.saturating_sub(slot.since).as_secs(),
            sequence: self.sequence,
            is_hint: false,
        };
        if !new.assignment.holder.is_recognizable() {
            new.assignment.is_service = false;
        } else if keep == Keep::No {
            new.is_expected = new.purpose() != Class::Job;
        }

        let is_dictated = leases.is_some() || new.assignment.fixed;
        let is_owner = slot.is_owned_by(&new.assignment.holder);
        let is_on_loan = slot.tenancies.iter().any(|old| old.is_lent);
        for old in &mut slot.tenancies {
            // If the address is already on loan, the earlier users include borrowers. Only the original lender may
            // remain the owner, or a borrower would gain the same right as soon as another one follows it.
            let is_lender = old.is_lent || !is_on_loan;
            old.is_lent = is_lender && !is_owner && !is_dictated && remains_owner(old, &new, is_online);
            if !old.is_lent {
                old.demote(Keep::No);
            }
        }
        if let Some(leases) = leases {
            self.keep_leases(slot, &new, leases);
        }
        // A container should return to its latest address, unless that was a stopgap. Its earlier addresses are erased
        // from disk only later, so after a crash, their presence does not show which case applies. `is_stopgap` does,
        // because it is saved with this stop.
        new.is_stopgap = self.forget_earlier_addresses(slot, &new);
        slot.add_tenancy(new);
        slot.offer = None;

        // Keeping this address may exceed the bound for its class, in which case only addresses of that class expire.
        // The bound for jobs is enforced in `attach` instead.
        if !slot.is_expendable() {
            self.expire_surplus(&slot.place, slot.class());
        }
    }

    /// Forgets the addresses that the interface of `new` had before `current`. Returns `true` if it still owns one,
    /// because `current` was only a stopgap.
    fn forget_earlier_addresses(&mut self, current: &Slot, new: &Tenancy) -> bool {
        let is_borrowed = current.tenancies.iter().any(|old| old.is_lent);
        let is_settled = new.assignment.fixed || current.is_inherited || new.run_seconds >= SERVICE_SECONDS;
        let networks = self.predecessors(&new.network_name).filter(|network| **network != new.network);

        let mut has_home = false;
        let mut replaced = Vec::new();
        for (slot, old) in networks.chain([&new.network]).flat_map(|network| self.tenancies(network)) {
            if !is_earlier_use(old, new, current) || new.assignment.addresses.contains(&slot.place.address) {
                continue;
            }
            let is_home = old.keep != Keep::No && slot.owner() == Some(old);
            let was_unavailable = old.is_lent || !slot.is_idle();
            if is_home && (is_borrowed || (was_unavailable && !is_settled)) {
                has_home = true;
            } else {
                replaced.push((slot.place.key.clone(), old.sequence));
            }
        }

        for (key, sequence) in replaced {
            self.erase(&key, |old| old.sequence == sequence);
        }
        has_home
    }
}

/// Returns whether `old` is a use by the interface of `new` that preceded `current`.
///
/// The replicas of a group share one identity, so `old` could be another replica's. They never match.
fn is_earlier_use(old: &Tenancy, new: &Tenancy, current: &Slot) -> bool {
    let before = &old.assignment.holder;
    let after = &new.assignment.holder;
    before.is_same(after)
        && before.host == after.host
        && before.ifname == after.ifname
        && after.container.group.is_none()
        && old.sequence < current.sequence
}

/// Returns whether the container of `new` has only borrowed the address from that of `old`.
fn remains_owner(old: &Tenancy, new: &Tenancy, is_online: bool) -> bool {
    match old.rank() {
        Rank::Gone => false,
        // A finished job loses its address permanently if the pool was full, but only lends it if it was taken during a
        // store outage. `Input::Lend` marks the second case, but only in memory. The daemon may have restarted since,
        // so a stop during an outage counts as a loan too.
        Rank::Finished => old.is_lent || !is_online,
        Rank::Removed if old.keep == Keep::No => old.purpose() != Class::Job && new.purpose() == Class::Job,
        Rank::Removed | Rank::Stopped => true,
    }
}

/// Attributes the run of an unidentified Docker container to the one whose IP and MAC addresses it was given as a
/// guess. A container that exits while Docker boots would otherwise not be recognized at its next start.
fn assume_identity(slot: &mut Slot, stop: &mut Stop) {
    let holder = &stop.assignment.holder;
    if holder.runtime != Some(Runtime::Docker) || holder.container.name.is_some() || stop.keep == Keep::No {
        return;
    }
    let Some(index) = slot.tenancies.iter().position(|old| {
        old.keep != Keep::No
            && old.assignment.holder.runtime == holder.runtime
            && old.assignment.mac == stop.assignment.mac
    }) else {
        return;
    };

    let guessed = slot.tenancies.remove(index);
    stop.assignment.is_service |= guessed.assignment.holder.container.name.is_some();
    stop.assignment.holder.container = guessed.assignment.holder.container;
    stop.instance = guessed.instance;
    stop.keep = stop.keep.max(guessed.keep);
}
