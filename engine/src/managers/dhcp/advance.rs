//! Holds the leases that Docker has obtained through its IPAM driver, until it creates their endpoints.
//!
//! Such a lease is saved under an endpoint ID that is never registered. After a crash, it therefore ends like the lease
//! of any interrupted attach.

use std::net::Ipv4Addr;

use model::{MacAddr, NetworkId};

use crate::context::{Context, system};
use crate::managers::dhcp::lease::{Advance, HeldLease};
use crate::managers::dhcp::{DhcpManager, last_lease};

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
        let mut ended = Vec::new();
        self.advances.lock().retain(|id, advance| {
            let is_over = is_over(id, advance);
            if is_over {
                ended.push(advance.clone());
            }
            !is_over
        });

        for Advance { network, lease, .. } in ended {
            if let Some((id, _)) = &lease {
                self.end_unused_lease(cx, &network, id);
            }
        }
    }

    /// Returns the valid lease that a stopped client has for `address`, which is what a restart leaves of an advance.
    pub(crate) fn kept_lease(&self, cx: &Context, network: &NetworkId, address: Ipv4Addr) -> Option<HeldLease> {
        let leases = last_lease::last_leases(cx).ok()?;
        let (_, last) = leases.into_iter().find(|(id, last)| id == network && last.lease.address.addr() == address)?;

        let is_stopped = self.stopped.lock().contains_key(&(network.clone(), last.lease.client.id));
        if !is_stopped || last.lease.expires_at().is_some_and(|end| end <= system::now()) {
            return None;
        }
        Some(HeldLease::new(last.lease))
    }
}

/// Returns whether `client` has had a lease on `network`.
pub(crate) fn is_known_client(cx: &Context, network: &NetworkId, client: MacAddr) -> bool {
    last_lease::last_lease(cx, network, client).is_ok_and(|last| last.is_some())
}
