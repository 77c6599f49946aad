//! The one order in which dynamic addresses are chosen, for every runtime, with or without the store.

use std::net::IpAddr;

use crate::{Holder, Keep, Ledger, PreviousAssignment, Rank, Slot};

/// The addresses from which a request needs one.
pub trait Pool {
    /// Returns the key of the claim of `address`.
    fn key(&self, address: IpAddr) -> String;

    /// Returns whether `address` is in the pool, and no endpoint, other host or device is known to have it.
    fn is_available(&self, address: IpAddr) -> bool;

    /// Returns the available addresses, best first.
    fn available(&self) -> impl Iterator<Item = IpAddr>;
}

/// How far a request may go to get an address.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Reach {
    /// Whether the store is unreachable, which leaves only the addresses that this host holds.
    pub is_offline: bool,
    /// Whether other hosts have yet to be asked for their finished jobs' addresses, which go before a removed
    /// container's.
    pub spares_removed: bool,
    /// Whether waiting for the store and asking other hosts have failed, so that a stopped container must give way.
    pub may_displace: bool,
}

impl Ledger {
    /// Chooses an address for a container that had the `previous` ones. In order of preference, that is:
    ///
    /// 1. its previous address,
    /// 2. a free address,
    /// 3. the address of a finished job,
    /// 4. the address of a removed container that may return, or else of a stopped one, if `reach` allows that.
    pub fn choose(&self, pool: &impl Pool, previous: Option<&PreviousAssignment>, reach: Reach) -> Option<IpAddr> {
        if let Some(previous) = previous {
            for &address in &previous.addresses {
                if pool.is_available(address) && self.may_return(&pool.key(address), &previous.holder, reach) {
                    return Some(address);
                }
            }
        }

        if !reach.is_offline
            && let Some(free) = pool.available().find(|address| self.is_free(&pool.key(*address)))
        {
            return Some(free);
        }

        self.slots()
            .chain(self.remembered())
            .filter(|slot| may_reassign(slot, reach))
            .filter(|slot| pool.is_available(slot.place.address) && pool.key(slot.place.address) == slot.place.key)
            .min_by_key(|slot| slot.merit())
            .map(|slot| slot.place.address)
    }

    /// Returns whether no container has or is expected back at the address `key`, as far as this host knows.
    pub fn is_free(&self, key: &str) -> bool {
        self.history(key).is_none_or(|slot| slot.is_remembered() && slot.rank() == Rank::Gone)
    }

    /// Returns whether `holder` may have its previous address back, to which another may have a better right.
    pub fn may_return(&self, key: &str, holder: &Holder, reach: Reach) -> bool {
        let Some(slot) = self.history(key) else { return !reach.is_offline };
        if !slot.is_idle() || (reach.is_offline && !slot.is_held) {
            return false;
        }

        let Some(own) = slot.tenancy_of(holder) else { return slot.rank() == Rank::Gone };
        // If `holder` only borrowed the address, it should leave it to the owner. The exception is a request that may
        // displace a stopped container: it has to borrow anyway, so it may as well borrow the same address.
        slot.is_owned_by(holder) || (own.keep != Keep::No && reach.may_displace && may_reassign(slot, reach))
    }
}

fn may_reassign(slot: &Slot, reach: Reach) -> bool {
    if !slot.is_idle() {
        return false;
    }
    if reach.is_offline {
        // During an outage, only the addresses that this host holds are usable, although the pool may have free ones.
        // That does not justify taking a static address, whose owner could not start with any other.
        return slot.is_held && !slot.is_static() && (reach.may_displace || slot.rank() == Rank::Gone);
    }
    match slot.rank() {
        Rank::Gone | Rank::Finished => true,
        Rank::Removed => !reach.spares_removed,
        Rank::Stopped => reach.may_displace,
    }
}
