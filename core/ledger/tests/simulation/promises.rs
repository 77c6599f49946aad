//! What users were promised about the address of a container that is not running.

use trunkline_ledger::Rank;

use crate::containers::{ANONYMOUS, JOB, Phase, STATIC};
use crate::leases;
use crate::world::{PLACES, World};

/// The address that a container gets at its next start, unless another container is using it at that moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Promise {
    pub(crate) address: usize,
    /// Whether the container was removed. It then needs the store, and outranks only jobs.
    is_removed: bool,
}

impl World {
    /// Promises a container that has just stopped its address, unless it is a job, a borrower or on a stopgap.
    pub(crate) fn make_promise(&mut self, host: usize, container: usize) {
        let holder = self.holder(host, container);
        let state = &self.hosts[host];
        let address = state.containers[container].address;
        let slot = state.ledger.get(&PLACES[address].key).unwrap();

        let is_service = slot.tenancy_of(&holder).is_some_and(|own| own.rank() == Rank::Stopped);
        let is_promised = is_service
            && container != JOB
            && !leases::is_leased(container)
            && !self.has_several_addresses(host, container)
            && !state.was_recalled[address]
            && !self.is_shared(host, container, address);
        self.hosts[host].containers[container].promise = is_promised.then_some(Promise { address, is_removed: false });

        // A job that has run for long counts as a service.
        let slot = self.hosts[host].ledger.get(&PLACES[address].key).unwrap();
        let is_long = self.hosts[host].uptime.as_secs() >= 3600;
        if container == JOB && slot.tenancy_of(&holder).is_some_and(|own| own.assignment.is_service || is_long) {
            self.break_promises_if(host, |promise| promise.address == address && promise.is_removed);
        }
    }

    fn has_several_addresses(&self, host: usize, container: usize) -> bool {
        let holder = self.holder(host, container);
        let ledger = &self.hosts[host].ledger;
        ledger.slots().chain(ledger.remembered()).filter(|slot| slot.tenancy_of(&holder).is_some()).count() > 1
    }

    /// Returns whether another of the host's containers uses `address`, or has its claim kept.
    fn is_shared(&self, host: usize, container: usize, address: usize) -> bool {
        let holder = self.holder(host, container);
        let Some(slot) = self.hosts[host].ledger.history(&PLACES[address].key) else { return true };
        let mut others = slot.tenancies().iter().filter(|tenancy| !tenancy.assignment.holder.is_same(&holder));
        self.is_used_by_other(host, container, address) || others.any(|other| other.rank() != Rank::Gone)
    }

    fn is_used_by_other(&self, host: usize, container: usize, address: usize) -> bool {
        let mut others = self.hosts[host].containers.iter().enumerate().filter(|(other, _)| *other != container);
        others.any(|(_, other)| other.phase != Phase::Stopped && other.address == address)
    }

    /// Records that a container or its network was removed.
    pub(crate) fn weaken_promise(&mut self, host: usize, container: usize) {
        let Some(Promise { address, .. }) = self.hosts[host].containers[container].promise else { return };
        let is_kept = !self.is_shared(host, container, address) && !self.has_several_addresses(host, container);
        self.hosts[host].containers[container].promise = is_kept.then_some(Promise { address, is_removed: true });
    }

    /// Records that `container` takes its address. It only borrows a stopped container's, unless it has asked for it.
    pub(crate) fn note_use(&mut self, host: usize, container: usize) {
        let state = &mut self.hosts[host].containers[container];
        let address = state.address;
        let own = state.promise.take().filter(|own| own.address == address);

        let is_job = [JOB, ANONYMOUS].contains(&container);
        self.break_promises_if(host, |other| {
            other.address == address && (container == STATIC || (other.is_removed && !is_job))
        });
        self.hosts[host].containers[container].promise = own;
    }

    pub(crate) fn break_promises(&mut self, host: usize, address: usize) {
        self.break_promises_if(host, |promise| promise.address == address);
    }

    pub(crate) fn break_promises_if(&mut self, host: usize, is_broken: impl Fn(&Promise) -> bool) {
        for container in &mut self.hosts[host].containers {
            container.promise.take_if(|promise| is_broken(promise));
        }
    }

    /// Asserts that a container gets its address back, and is refused or borrows another's only for lack of addresses.
    pub(crate) fn assert_fair_choice(
        &self,
        host: usize,
        container: usize,
        chosen: Option<usize>,
        is_last_resort: bool,
    ) {
        let state = &self.hosts[host];
        if let Some(Promise { address, is_removed }) = state.containers[container].promise
            && !self.is_used_by_other(host, container, address)
            && !state.allocator.is_claimed(address)
            && !(is_removed && (state.is_offline || state.is_foreign[address]))
        {
            assert_eq!(chosen, Some(address), "container {container} of host {host} lost its address");
            return;
        }

        let owner =
            state.containers.iter().position(|other| other.promise.is_some_and(|own| Some(own.address) == chosen));
        if let Some(owner) = owner.filter(|owner| *owner != container) {
            assert!(is_last_resort, "container {container} took the address of {owner} at its first attempt");
            assert!(owner != STATIC || !state.is_offline, "a static address was lent during an outage");
        }
        if !is_last_resort {
            return;
        }

        for address in (0..self.pool).filter(|address| !state.allocator.is_claimed(*address)) {
            let slot = state.ledger.history(&PLACES[address].key);
            let is_usable = if state.is_offline {
                slot.is_some_and(|slot| slot.is_held && !slot.is_static())
            } else {
                !state.is_elsewhere(address)
            };
            let is_unwanted = slot.is_none_or(|slot| slot.rank() == Rank::Gone);
            assert!(
                !is_usable || (chosen.is_some() && !is_unwanted),
                "host {host} chose {chosen:?} instead of {address}"
            );
        }
    }
}
