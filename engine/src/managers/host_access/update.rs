//! Enables, changes or disables host access after an update of the network.

use model::Network;
use store::Txn;

use crate::Error;
use crate::context::Context;
use crate::managers::host_access::{HostAccessManager, addresses, link, neighbors, own_address, uses_macvlan};
use crate::schema::{access, origin};

impl HostAccessManager {
    pub(super) fn apply_update(&self, cx: &Context, previous: &Network, network: &Network) -> Result<(), Error> {
        if !network.settings.host_access {
            if previous.settings.host_access {
                self.disable(cx, previous, network)?;
            }
            return Ok(());
        }

        let guard = addresses::lock_host_access(cx, &network.id);
        if !previous.settings.host_access {
            self.forget_address_history(network);
        }
        if self.has_record(&network.id) && own_address::named(cx, previous) != own_address::named(cx, network) {
            self.give_up_addresses(cx, network)?;
        }

        if !uses_macvlan(network) {
            if cx.records.is_standalone() {
                self.claim_addresses(cx, network, &own_address::needed_families(cx, network)?, &[])?;
            }
        } else if previous.settings.mtu.is_some() && network.settings.mtu.is_none() {
            // Only a new interface inherits the parent's MTU.
            link::remove_own_link(cx, network)?;
        }
        drop(guard);

        self.ensure_link(cx, network)
    }

    /// Deletes the interface and then releases its addresses.
    fn disable(&self, cx: &Context, previous: &Network, network: &Network) -> Result<(), Error> {
        let _guard = addresses::lock_host_access(cx, &network.id);
        if self.owns_link(cx, network)? {
            link::remove_link(cx, network)?;
        }
        if uses_macvlan(previous) {
            self.set_nat(cx, network, &[]);
            neighbors::converge_all(cx, network)?;
        }
        if !self.addresses(network).is_empty() {
            self.release_addresses(cx, network)?;
        }

        // Root's permission must not carry over to a later update from another host.
        let txn = origin::delete_origin_marker(Txn::new(), previous);
        access::commit_to(&*cx.local, "update network", &network.name, txn)
    }
}
