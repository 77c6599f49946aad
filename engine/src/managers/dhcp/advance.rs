//! Holds the leases that Docker has obtained through its IPAM driver, until it creates their endpoints.
//!
//! Such a lease is saved under an endpoint ID that is never registered. After a crash, it therefore ends like the lease
//! of any interrupted attach.

use std::net::Ipv4Addr;

use model::{Lease, MacAddr, Network};

use crate::addresses::choice;
use crate::context::Context;
use crate::managers::dhcp::lease::{Advance, HeldLease};
use crate::managers::dhcp::{DhcpManager, kept};

impl DhcpManager {
    /// Records the advance of Docker's network `id`. There is at most one, because Docker creates endpoints in turn.
    pub(crate) fn put_advance(&self, id: &str, advance: Advance) {
        self.advances.lock().insert(id.to_owned(), advance);
    }

    pub(crate) fn advance(&self, id: &str) -> Option<Advance> {
        self.advances.lock().get(id).cloned()
    }

    /// Ends the advances that `is_over` selects, by Docker's network ID. A lease that an endpoint uses is unaffected.
    pub(crate) fn end_advances(&self, cx: &Context, is_over: impl Fn(&str, &Advance) -> bool) {
        let mut advances = self.advances.lock();
        let (ended, remaining) =
            std::mem::take(&mut *advances).into_iter().partition(|(id, advance)| is_over(id, advance));
        *advances = remaining;
        drop(advances);

        for Advance { network, lease, .. } in ended.into_values() {
            if let Some((id, _)) = &lease {
                self.end_unused_lease(cx, &network, id);
            }
        }
    }
}

/// Returns the lease that the ledger keeps on `address`, as a substitute for an advance that was lost.
///
/// An advance is lost if the daemon restarts between Docker's `RequestAddress` and `CreateEndpoint`. If the container
/// has run before, the ledger still has its lease.
pub(crate) fn lost_advance(cx: &Context, network: &Network, address: Ipv4Addr) -> Option<HeldLease> {
    let registry = cx.registry.lock();
    let (leases, _) = kept::slot_at(&registry, network, address).filter(|slot| slot.is_idle())?.kept_leases()?;
    // It is unknown whether a server confirmed the lost lease, so mark this one as unconfirmed.
    Some(HeldLease::new(Lease { renew_after: 0, ..leases.v4.clone() }))
}

/// Returns whether a container has had the client identifier `client` on `network`.
pub(crate) fn is_known_client(cx: &Context, network: &Network, client: MacAddr) -> bool {
    let registry = cx.registry.lock();
    kept::slot_of(&registry, network, client).is_some()
        || choice::assignments(&registry, network).any(|(old, _)| old.mac == Some(client))
}
