//! The state machine.

use std::time::Duration;

use model::{EndpointId, NetworkId};

use crate::table::{self, Table};
use crate::tenancy::Class;
use crate::{Effect, Input, Keep, OwnClaim, Place, Record, Slot, Stop, Tenancy, Ticket};

/// The addresses of one host.
#[derive(Debug, Clone, Default)]
pub struct Ledger {
    pub(crate) table: Table,
    pub(crate) sequence: u64,
    pub(crate) now: Duration,
    effects: Vec<Effect>,
}

impl Ledger {
    /// Applies `input`, and returns the work that follows from it. `now` is the time on a monotonic clock.
    pub fn handle(&mut self, now: Duration, input: Input) -> Vec<Effect> {
        self.now = now;
        self.sequence = self.sequence.wrapping_add(1);
        match input {
            Input::LoadRecord(record) => self.load_record(*record),
            Input::LoadEndpoint(place, endpoint) => self.hand_over(place, |slot| {
                slot.user = Some(endpoint);
                slot.is_held = true;
                slot.is_inherited = true;
            }),
            Input::Offer(place, offer) => self.hand_over(place, |slot| slot.offer = Some(offer)),
            Input::Withdraw(key) => self.update(&key, |_, slot| slot.offer = None),
            Input::Attach(place, endpoint) => self.attach(&place, endpoint),
            Input::Lend(key) => self.update(&key, |_, slot| slot.lend()),
            Input::Granted(ticket, revision) => self.update(&ticket.key, |_, slot| grant(slot, &ticket, revision)),
            Input::Stopping { key, stop, is_online } => {
                self.update(&key, |ledger, slot| ledger.stop(slot, stop, is_online))
            }
            Input::Detached(key) => self.update(&key, |_, slot| {
                slot.user = None;
                slot.is_stopping = false;
                slot.is_inherited = false;
            }),
            Input::Demote(key, keep) => self.revise(&key, |tenancy| tenancy.demote(keep)),
            Input::Removed { instance, keep, is_automatic } => self.remove_container(&instance, keep, is_automatic),
            Input::ReleaseLeases(key) => self.update(&key, Self::release_leases),
            Input::LeasesLost(key) => self.update(&key, |_, slot| drop(slot.take_leases())),
            Input::EndReservations(network) => self.end_reservations(&network),
            Input::Hint(place, assignment) => self.add_hint(place, *assignment),
            Input::Erase(key, holder) => self.erase(&key, |old| old.assignment.holder.is_same_container(&holder)),
            Input::EraseHint(key, holder) => self.erase(&key, |old| old.is_hint && old.assignment.holder == *holder),
            Input::Observed { place, claim, as_of } => {
                if claim.is_some() {
                    self.ensure_slot(&place);
                }
                self.update(&place.key, |_, slot| observe(slot, claim, as_of));
            }
            Input::Flush(key) => self.update(&key, Self::flush),
            Input::Forgotten(ticket) => self.update(&ticket.key, |ledger, slot| ledger.forgotten(slot, &ticket)),
            Input::StoreReplaced => self.forget_revisions(),
            Input::Tick { retention } => {
                self.expire_jobs(retention);
                self.limit_memory();
                self.table.forget_unused_networks();
            }
        }
        std::mem::take(&mut self.effects)
    }

    /// Returns the address whose claim has `key`, unless it is only remembered.
    pub fn get(&self, key: &str) -> Option<&Slot> {
        self.table.slots.get(key).map(Box::as_ref)
    }

    /// Like [`Self::get`], but also finds an address that is only remembered.
    pub fn history(&self, key: &str) -> Option<&Slot> {
        self.table.slots.get(key).or_else(|| self.table.remembered.get(key)).map(Box::as_ref)
    }

    /// Returns the addresses that are only remembered.
    pub fn remembered(&self) -> impl Iterator<Item = &Slot> {
        self.table.remembered.values().map(Box::as_ref)
    }

    /// Returns the completed uses of addresses on `network`, which may have been removed.
    pub fn tenancies(&self, network: &NetworkId) -> impl Iterator<Item = (&Slot, &Tenancy)> + use<'_> {
        let found = self.table.networks.get_key_value(network);
        found.into_iter().flat_map(move |(network, usage)| {
            let slots = usage.used.iter().filter_map(move |key| self.history(key));
            let all = slots.flat_map(|slot| slot.tenancies.iter().map(move |tenancy| (slot, tenancy)));
            all.filter(move |(_, tenancy)| tenancy.network == *network)
        })
    }

    /// Returns the networks that had `name` when a container stopped. See [`Stop::network_name`].
    pub fn predecessors(&self, name: &str) -> impl Iterator<Item = &NetworkId> + use<'_> {
        self.table.names.get(name).into_iter().flatten()
    }

    /// Returns all addresses that are not only remembered.
    pub fn slots(&self) -> impl Iterator<Item = &Slot> {
        self.table.slots.values().map(Box::as_ref)
    }

    /// Returns the addresses on `network` that have no endpoint.
    pub fn unattached(&self, network: &NetworkId) -> impl Iterator<Item = &Slot> + use<'_> {
        let keys = self.table.networks.get(network).into_iter().flat_map(|usage| &usage.unattached);
        keys.filter_map(|key| self.get(key))
    }

    /// Returns the addresses of `endpoint`.
    pub fn used_by<'a>(&'a self, endpoint: &'a EndpointId) -> impl Iterator<Item = &'a Slot> {
        let following = self.table.by_user.range((endpoint.clone(), String::new())..);
        following.take_while(move |(user, _)| user == endpoint).filter_map(|(_, key)| self.get(key))
    }

    /// Returns the addresses that wait for [`Input::Flush`].
    pub fn due(&self) -> impl Iterator<Item = &Slot> {
        self.table.due.iter().filter_map(|key| self.history(key))
    }

    /// Prepares `place` for [`Self::update`]. A remembered address moves to its network.
    pub(crate) fn ensure_slot(&mut self, place: &Place) {
        if let Some(slot) = self.table.remembered.get_mut(&place.key) {
            slot.place.clone_from(place);
        } else if self.get(&place.key).is_none() {
            self.table.put(Box::new(Slot::new(place.clone(), self.sequence, self.now)));
        }
    }

    /// Changes a slot if it exists, and drops it when nothing is left of it.
    pub(crate) fn update(&mut self, key: &str, change: impl FnOnce(&mut Self, &mut Slot)) {
        let Some(mut slot) = self.table.take(key) else { return };
        let was_idle = slot.is_idle();
        change(self, &mut slot);

        if slot.user.is_none()
            && slot.kept_leases().is_none()
            && let Some(ended) = slot.leases.take()
        {
            self.effects.push(Effect::ReleaseLeases(slot.place.clone(), Box::new(ended.leases)));
        }

        let is_vacated = slot.is_idle() && !was_idle;
        if is_vacated {
            self.effects.push(Effect::Vacate(slot.place.clone()));
        }
        if is_vacated || slot.is_remembered() {
            self.effects.push(Effect::Requeue { place: slot.place.clone(), is_expected: slot.is_expected() });
        }

        if slot.is_remembered() {
            // The address is no longer this host's, but replies about it may still arrive. Invalidate its tickets and
            // forget its revision, so that neither affects the next use.
            slot.sequence = self.sequence;
            slot.as_of = 0;
            if slot.tenancies.is_empty() && !slot.is_unsaved {
                return;
            }
        } else if slot.is_idle() {
            // Networks on one LAN share their addresses, so a borrower may have moved the slot to its own network. Now
            // that the address is idle, move it back to the network of its owner.
            let kept = slot.tenancies.iter().filter(|tenancy| tenancy.keep != Keep::No);
            if let Some(owner) = kept.max_by_key(|tenancy| tenancy.right()) {
                slot.place.network = owner.network.clone();
            }
        }
        self.table.put(slot);
    }

    /// Starts a new use of an address that has no endpoint, which invalidates its tickets.
    fn hand_over(&mut self, place: Place, change: impl FnOnce(&mut Slot)) {
        self.ensure_slot(&place);
        self.update(&place.key.clone(), |ledger, slot| {
            if slot.user.is_none() {
                slot.place = place;
                slot.sequence = ledger.sequence;
                slot.since = ledger.now;
                change(slot);
            }
        });
    }

    fn load_record(&mut self, Record { place, is_held, tenancies, peak, leases }: Record) {
        self.sequence = tenancies.iter().map(|tenancy| tenancy.sequence).fold(self.sequence, u64::max);
        let known_peak = &mut self.table.usage(&place).peak[table::family(&place)];
        *known_peak = peak.max(*known_peak);

        self.hand_over(place, |slot| {
            slot.tenancies = tenancies;
            slot.leases = leases;
            slot.is_held = is_held;
            slot.may_have_record = is_held;
        });
    }

    fn attach(&mut self, place: &Place, endpoint: EndpointId) {
        let is_additional = self.get(&place.key).is_none_or(|slot| slot.keep() == Keep::No);
        self.hand_over(place.clone(), |slot| slot.user = Some(endpoint));

        // The host now holds one more address, so it may be keeping too many for finished jobs. They expire here and
        // not at a stop, because a shutdown stops all containers, and each must keep its address for the next boot.
        if is_additional {
            self.expire_surplus(place, Class::Job);
        }
    }

    fn stop(&mut self, slot: &mut Slot, stop: Option<Box<Stop>>, is_online: bool) {
        if let Some(stop) = stop
            && !slot.is_stopping
        {
            self.end_tenancy(slot, *stop, is_online);
        }
        slot.is_stopping = true;
        slot.sequence = self.sequence;
        slot.since = self.now;

        let is_needed_offline = !is_online && !slot.tenancies.is_empty();
        if slot.is_held && (slot.keep() != Keep::No || slot.offer.is_some() || is_needed_offline) {
            let peak = self.table.usage(&slot.place).peak[table::family(&slot.place)];
            slot.may_have_record = true;
            slot.is_unsaved = false;
            self.effects.push(Effect::Save(Box::new(slot.record(peak))));
        } else {
            self.release(slot);
        }
    }

    fn release_leases(&mut self, slot: &mut Slot) {
        if slot.user.is_none()
            && let Some(leases) = slot.take_leases()
        {
            self.effects.push(Effect::ReleaseLeases(slot.place.clone(), Box::new(leases)));
        }
    }

    fn flush(&mut self, slot: &mut Slot) {
        if slot.needs_release() {
            self.release(slot);
        } else if slot.is_due()
            && let Some(claim) = slot.claim
        {
            self.effects.push(Effect::Refuse(slot.place.key.clone(), claim.revision));
        }
    }

    fn release(&mut self, slot: &mut Slot) {
        // Another host may have recalled the address because the container has moved there. The container keeps its
        // client identifier, so a DHCPRELEASE from here would end the lease that it uses there. Just forget the leases.
        if slot.is_recalled() {
            slot.leases = None;
        }
        slot.let_go();
        slot.tenancies.retain(|tenancy| tenancy.assignment.holder.is_recognizable());
        slot.is_unsaved = false;
        slot.sequence = self.sequence;

        let record = slot.record(0);
        let memory = if record.tenancies.is_empty() { None } else { Some(Box::new(record)) };
        self.effects.push(Effect::Forget(slot.ticket(), memory));
    }

    fn forgotten(&mut self, slot: &mut Slot, ticket: &Ticket) {
        if ticket.sequence != slot.sequence {
            return;
        }
        slot.may_have_record = false;
        if let Some(claim) = slot.claim {
            self.effects.push(Effect::Delete(slot.place.key.clone(), claim.revision));
        }
    }

    fn forget_revisions(&mut self) {
        let keys: Vec<String> = self.table.slots.keys().cloned().collect();
        for key in keys {
            self.update(&key, |ledger, slot| {
                slot.claim = None;
                slot.as_of = 0;
                slot.sequence = ledger.sequence;
            });
        }
    }
}

fn observe(slot: &mut Slot, claim: Option<OwnClaim>, as_of: u64) {
    if as_of < slot.as_of {
        return;
    }
    slot.as_of = as_of;
    slot.claim = claim;
    if slot.is_held && claim.is_none() {
        slot.let_go();
    }
}

fn grant(slot: &mut Slot, ticket: &Ticket, revision: u64) {
    if ticket.sequence == slot.sequence {
        observe(slot, Some(OwnClaim { revision, recall: None }), revision);
        slot.is_held = slot.claim.is_some();
    }
}
