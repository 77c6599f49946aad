//! Revises and bounds what the ledger knows about containers that are not running.

use std::time::Duration;

use model::NetworkId;

use crate::tenancy::Class;
use crate::{Keep, Ledger, Place, PreviousAssignment, Slot, Tenancy, table};

/// How many addresses a host keeps on a network beyond its peak use, for containers that may no longer exist.
/// Jobs and services are counted separately, so that neither displaces the other.
pub const MARGIN: usize = 4;
/// How many addresses a host remembers for its own containers, besides those whose claims it keeps.
pub const MAX_REMEMBERED: usize = 2048;
/// How many addresses it remembers from hints. They need no local record, and come from all hosts.
const MAX_HINTED: usize = 8192;

impl Ledger {
    /// Applies `change` to each tenancy of an address.
    pub(crate) fn revise(&mut self, key: &str, change: impl Fn(&mut Tenancy)) {
        self.update(key, |_, slot| {
            for tenancy in &mut slot.tenancies {
                let before = (tenancy.keep, tenancy.is_expected);
                change(tenancy);
                slot.is_unsaved |= !tenancy.is_hint && before != (tenancy.keep, tenancy.is_expected);
            }
        });
    }

    /// Forgets the tenancies of an address that `is_selected` accepts.
    pub(crate) fn erase(&mut self, key: &str, is_selected: impl Fn(&Tenancy) -> bool) {
        self.update(key, |_, slot| {
            slot.is_unsaved |= slot.tenancies.iter().any(|tenancy| !tenancy.is_hint && is_selected(tenancy));
            slot.tenancies.retain(|tenancy| !is_selected(tenancy));
        });
    }

    pub(crate) fn remove_container(&mut self, instance: &str, keep: Keep, is_automatic: bool) {
        let is_removed = |tenancy: &Tenancy| tenancy.instance.as_deref() == Some(instance);
        let slots = self.slots().chain(self.remembered()).filter(|slot| slot.tenancies.iter().any(is_removed));
        for key in keys(slots) {
            self.revise(&key, |tenancy| {
                if is_removed(tenancy) {
                    tenancy.remove(keep, is_automatic);
                }
            });
        }
    }

    pub(crate) fn end_reservations(&mut self, network: &NetworkId) {
        let kept = self.tenancies(network).filter(|(_, tenancy)| tenancy.keep != Keep::No);
        for key in keys(kept.map(|(slot, _)| slot)) {
            self.revise(&key, |tenancy| {
                // The reservation ends because of the network, which says nothing about whether the container is gone
                // permanently. Expect it back, even if it looks like a job.
                if tenancy.network == *network && tenancy.keep != Keep::No {
                    tenancy.is_expected = true;
                    tenancy.demote(Keep::No);
                }
            });
        }
    }

    pub(crate) fn add_hint(&mut self, place: Place, hint: PreviousAssignment) {
        self.ensure_slot(&place);
        self.update(&place.key, |ledger, slot| {
            if slot.tenancies.iter().all(|known| is_news(&hint, known)) {
                slot.add_tenancy(Tenancy::from_hint(place.network, hint, ledger.sequence));
                // If the container has since run on another host, the hint has replaced the tenancy that the kept
                // leases belong to. They moved with the container, so drop them before `update` releases them.
                if slot.user.is_none() && slot.kept_leases().is_none() {
                    slot.take_leases();
                }
            }
        });
    }

    /// Expires the lowest-ranked bounded addresses of one `class`, as far as they exceed the bound.
    pub(crate) fn expire_surplus(&mut self, place: &Place, class: Class) {
        let Some(usage) = self.table.networks.get(&place.network) else { return };
        let family = table::family(place);
        let mut kept: Vec<&Slot> = self
            .unattached(&place.network)
            .filter(|slot| slot.is_idle() && slot.keep() == Keep::Bounded)
            .filter(|slot| table::family(&slot.place) == family && slot.class() == class)
            .collect();

        let allowed = (usage.peak[family] - usage.running[family]).saturating_add(MARGIN);
        let mut excess = kept.len().saturating_sub(allowed);
        if excess > 0 && class != Class::Job {
            excess = excess.saturating_sub(self.running_below(place, class));
        }
        if excess > 0 {
            kept.select_nth_unstable_by_key(excess - 1, |slot| slot.merit());
        }
        for key in keys(kept.into_iter().take(excess)) {
            self.revise(&key, Tenancy::expire);
        }
    }

    /// Counts the running containers of a lower class than `class`.
    ///
    /// Each running container normally lowers the number of kept addresses, because it may have replaced a stopped one.
    /// A job does not replace a service, so it must not cost a stopped service its address.
    fn running_below(&self, place: &Place, class: Class) -> usize {
        self.slots()
            .filter(|slot| slot.user.is_some() && slot.place.network == place.network)
            .filter(|slot| table::family(&slot.place) == table::family(place) && slot.running_class(self.now) < class)
            .count()
    }

    pub(crate) fn expire_jobs(&mut self, retention: Duration) {
        let jobs = self.slots().filter(|slot| slot.is_idle() && slot.is_expendable());
        for key in keys(jobs.filter(|slot| self.now.saturating_sub(slot.since) >= retention)) {
            self.revise(&key, Tenancy::expire);
        }
    }

    /// Forgets the addresses of least merit beyond the limits. The names of most jobs and pods never recur.
    pub(crate) fn limit_memory(&mut self) {
        if self.table.remembered.len() <= MAX_REMEMBERED {
            return;
        }
        for (is_hinted, limit) in [(false, MAX_REMEMBERED), (true, MAX_HINTED)] {
            let used = self.remembered().filter(|slot| !slot.tenancies.is_empty());
            let mut slots: Vec<&Slot> =
                used.filter(|slot| slot.tenancies.iter().all(|tenancy| tenancy.is_hint) == is_hinted).collect();
            let excess = slots.len().saturating_sub(limit);
            if excess > 0 {
                slots.select_nth_unstable_by_key(excess - 1, |slot| worth_remembering(slot));
            }
            for key in keys(slots.into_iter().take(excess)) {
                self.erase(&key, |_| true);
            }
        }
    }
}

fn keys<'a>(slots: impl Iterator<Item = &'a Slot>) -> Vec<String> {
    slots.map(|slot| slot.place.key.clone()).collect()
}

/// Returns a key that is smallest for the address to forget first. A user without privileges cannot displace others.
fn worth_remembering(slot: &Slot) -> impl Ord + use<> {
    let is_privileged = slot.tenancies.iter().any(|tenancy| !tenancy.assignment.holder.container.rootless);
    let is_service = slot.tenancies.iter().any(|tenancy| tenancy.purpose() != Class::Job);
    (is_privileged, is_service, slot.tenancies.iter().map(|tenancy| tenancy.sequence).max())
}

/// Returns whether `hint` says anything that `known` does not. A host knows its own containers best.
fn is_news(hint: &PreviousAssignment, known: &Tenancy) -> bool {
    let old = &known.assignment;
    let is_same_host = old.holder.host == hint.holder.host;
    if !old.holder.is_same_container(&hint.holder) {
        // The hint may still describe the same run: `assume_identity` can name an unidentified container in the ledger
        // while its hint has no name. Recognize that case by the host and the creation time.
        return hint.holder.container.name.is_some() || !is_same_host || old.created != hint.created;
    }
    known.keep == Keep::No && (known.is_hint || !is_same_host) && hint != old
}
