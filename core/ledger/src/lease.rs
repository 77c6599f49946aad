//! Keeps the DHCP leases of containers that are not running.
//!
//! A lease lasts as long as its container may return, which is until its [`Rank`] falls to `Gone`. The server's pool
//! also serves other devices, and never says that it is running out, so the leases of containers that may be gone for
//! good are bounded too ([`Ledger::surplus_lease`]).

use model::{Lease, Lease6, MacAddr, Timestamp};
use serde::{Deserialize, Serialize};

use crate::tenancy::Class;
use crate::{Keep, Ledger, MARGIN, Rank, Slot, Tenancy};

/// The leases of one DHCP client.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Leases {
    /// The lease on the IPv4 address.
    pub v4: Lease,
    /// The DHCPv6 lease, which is kept and released with the other one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub v6: Option<Lease6>,
}

/// The leases that a container had on an address when it stopped.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KeptLeases {
    pub(crate) leases: Leases,
    /// The sequence number of the container's tenancy.
    pub(crate) tenancy: u64,
    /// The most addresses that the host had used at once by then.
    pub(crate) peak: usize,
}

impl Slot {
    /// Returns the leases that are kept on the address, and the use that they are from.
    ///
    /// They may have expired. They stay while the container runs again, in case its start fails.
    pub fn kept_leases(&self) -> Option<(&Leases, &Tenancy)> {
        let kept = self.leases.as_ref()?;
        let tenancy = self.tenancies.iter().find(|tenancy| tenancy.sequence == kept.tenancy)?;
        // A kept lease occupies an address in the server's pool. An unprivileged user could drain the pool by starting
        // and stopping containers, so no lease is kept for a rootless one.
        let may_return = tenancy.rank() != Rank::Gone && !tenancy.assignment.holder.container.rootless;
        may_return.then_some((&kept.leases, tenancy))
    }

    /// Takes the leases away, and with them the reason to keep the claim.
    pub(crate) fn take_leases(&mut self) -> Option<Leases> {
        let kept = self.leases.take()?;
        for tenancy in self.tenancies.iter_mut().filter(|tenancy| tenancy.sequence == kept.tenancy) {
            tenancy.demote(Keep::No);
        }
        self.is_unsaved = true;
        Some(kept.leases)
    }
}

impl Ledger {
    /// Returns the addresses that have [kept leases](Slot::kept_leases).
    pub fn leased(&self) -> impl Iterator<Item = &Slot> {
        self.table.by_client.iter().filter_map(|(_, key)| self.history(key))
    }

    /// Returns the addresses on which leases are kept for the client identifier `client`.
    pub fn leased_to(&self, client: MacAddr) -> impl Iterator<Item = &Slot> {
        let following = self.table.by_client.range((client, String::new())..);
        following.take_while(move |(other, _)| *other == client).filter_map(|(_, key)| self.history(key))
    }

    /// Returns the address whose lease must be released before a new client asks for one, if there is one.
    ///
    /// A LAN keeps [`MARGIN`] leases for jobs. For other containers that may have been removed for good, it keeps that
    /// many more than the host's peak use. A new client displaces at most one, so containers that ran together all keep
    /// theirs. `is_on_lan` selects the addresses, and leases that have expired by `now` do not count.
    pub fn surplus_lease(&self, is_on_lan: impl Fn(&Slot) -> bool, now: Timestamp) -> Option<&Slot> {
        let mut jobs = Vec::new();
        let mut others = Vec::new();
        let mut peak = 0;
        for (slot, tenancy) in self.idle_leases(now).filter(|(slot, _)| is_on_lan(slot)) {
            if tenancy.purpose() == Class::Job {
                jobs.push((slot, tenancy));
            } else if tenancy.keep != Keep::UntilRemoved {
                others.push((slot, tenancy));
                peak = peak.max(slot.leases.as_ref().map_or(0, |kept| kept.peak));
            }
        }

        if jobs.len() >= MARGIN {
            least_missed(jobs)
        } else if others.len() >= peak.saturating_add(MARGIN) {
            least_missed(others)
        } else {
            None
        }
    }

    /// Like [`Self::surplus_lease`], but for a pool that seems to be full: returns any finished job's address.
    pub fn expendable_lease(&self, is_on_lan: impl Fn(&Slot) -> bool, now: Timestamp) -> Option<&Slot> {
        let mut jobs: Vec<_> = self.idle_leases(now).filter(|(slot, _)| is_on_lan(slot)).collect();
        jobs.retain(|(_, tenancy)| tenancy.purpose() == Class::Job);
        least_missed(jobs)
    }

    /// Like [`Self::expendable_lease`], but for a pool that is known to be full: returns the address of a container
    /// that was removed after one short run, such as a service of a Compose project that was only tried out.
    pub fn abandoned_lease(&self, is_on_lan: impl Fn(&Slot) -> bool, now: Timestamp) -> Option<&Slot> {
        let mut tried: Vec<_> = self.idle_leases(now).filter(|(slot, _)| is_on_lan(slot)).collect();
        tried.retain(|(_, tenancy)| {
            tenancy.rank() == Rank::Removed && Class::of_single_run(tenancy.lifetime_seconds()) == Class::Job
        });
        least_missed(tried)
    }

    /// Returns the unused addresses that the server still reserves at `now`.
    fn idle_leases(&self, now: Timestamp) -> impl Iterator<Item = (&Slot, &Tenancy)> {
        self.leased().filter(|slot| slot.is_idle()).filter_map(move |slot| {
            let (leases, tenancy) = slot.kept_leases()?;
            leases.v4.expires_at().is_none_or(|end| end > now).then_some((slot, tenancy))
        })
    }

    /// Puts the `leases` of the container that has just stopped on `slot`. A server has one lease for each address and
    /// each client, so they replace the address's and the client's earlier ones.
    pub(crate) fn keep_leases(&mut self, slot: &mut Slot, tenancy: &Tenancy, leases: Leases) {
        let mut replaced = Vec::new();
        for other in self.leased_to(leases.v4.client.id) {
            if other.kept_leases().is_some_and(|(_, old)| old.network_name == tenancy.network_name) {
                replaced.push(other.place.key.clone());
            }
        }
        for key in replaced {
            self.update(&key, |_, other| drop(other.take_leases()));
        }

        slot.leases = Some(KeptLeases { leases, tenancy: tenancy.sequence, peak: self.table.peak });
    }
}

/// Returns the address of the container that is least likely to return. Lifetimes count by their magnitude.
fn least_missed<'a>(leases: Vec<(&'a Slot, &Tenancy)>) -> Option<&'a Slot> {
    let (slot, _) = leases.into_iter().min_by_key(|(_, tenancy)| {
        (tenancy.purpose(), tenancy.rank(), tenancy.lifetime_seconds().checked_ilog2(), tenancy.sequence)
    })?;
    Some(slot)
}
