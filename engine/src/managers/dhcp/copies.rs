//! Keeps a copy of a host, such as a cloned VM, away from the leases of the original.
//!
//! Both hosts have the same records, so their containers are the same DHCP clients. The server would confirm a lease to
//! both, and end it at the request of either.

use std::net::IpAddr;

use model::{ErrorCode, Lease, Network};

use crate::Error;
use crate::context::Context;
use crate::managers::dhcp::DhcpManager;
use crate::managers::dhcp::request::Acquisition;
use crate::managers::probe::duplicates::{self, DuplicateMac};

const CHECK_HINT: &str = "see the finding host_copied of `trunkline check`, which says what to do";

impl DhcpManager {
    /// Fails if another machine uses the client's `previous` lease. Call this before sending anything from the client's
    /// MAC address, which would make the switches send that machine's traffic to this host.
    ///
    /// A lease that this daemon has obtained was probed then, so an ordinary restart does not wait for this probe.
    pub(super) fn reject_inherited_twin(
        &self,
        acquisition: &Acquisition<'_>,
        previous: Option<&Lease>,
    ) -> Result<(), Error> {
        let Acquisition { cx, network, client, .. } = *acquisition;
        let inherited = previous.filter(|lease| lease.since < self.started).map(|lease| lease.address.addr().into());
        let Some(address) = self.probe.refused_address(client.mac).or(inherited) else { return Ok(()) };
        self.reject_twin(acquisition, address)?;

        // The original does not answer while it reboots, or while its container is stopped.
        if !acquisition.has_chosen_mac && network.settings.probe && self.probe.proof_of_copy(cx).is_some() {
            let message = format!(
                "network {}: address {address} belongs to the host of which this one is probably a copy; hint: \
                 {CHECK_HINT}",
                network.name
            );
            return Err(Error::Conflict(ErrorCode::MacInUse, message));
        }
        Ok(())
    }

    /// Fails if another machine keeps answering for `address` with the client's MAC address.
    ///
    /// A MAC address that derives from the host's ID belongs to the host that still has its own NICs. There, an answer
    /// comes from a copy or from an ARP cache, and neither is a reason to stop.
    pub(super) fn reject_twin(&self, acquisition: &Acquisition<'_>, address: IpAddr) -> Result<(), Error> {
        let Acquisition { cx, network, client, name, has_chosen_mac, .. } = *acquisition;
        let mac = client.mac;
        let is_rightful_owner = !has_chosen_mac && !self.probe.is_on_other_hardware(cx);
        if is_rightful_owner || !duplicates::has_twin(cx, network, address, mac) {
            return Ok(());
        }

        let problem = format!("network {}: another machine already uses MAC address {mac} at {address}", network.name);
        let message = if has_chosen_mac {
            format!("{problem}; hint: {}", duplicates::duplicate_mac_hint(network))
        } else {
            let container = name.to_owned();
            self.probe.record_refusal(cx, DuplicateMac { network: network.id.clone(), container, address, mac });
            format!("{problem}, and this host has new network cards, so it is probably a copy; hint: {CHECK_HINT}")
        };
        Err(Error::Conflict(ErrorCode::MacInUse, message))
    }

    /// Returns whether `lease`, which no local endpoint uses, may be in use on another host with this host's records.
    ///
    /// Once such a host is known, that goes for all leases, because its stopped containers do not answer.
    pub(super) fn may_belong_to_twin(&self, cx: &Context, network: &Network, lease: &Lease) -> bool {
        self.probe.has_duplicates(cx)
            || duplicates::is_used_elsewhere(cx, network, lease.address.addr().into(), lease.client.mac)
    }
}
